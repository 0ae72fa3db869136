//! The tables in docs/reference/limits.md match the code.
//!
//! A table whose first heading is a type lists the settings of that type: every numeric field needs a row
//! with its default, and every row needs a field. A table whose last heading is `Constant` lists constants
//! by name, with as much of the module path as makes the name unique.

use std::{
    collections::BTreeMap,
    fmt::Debug,
    fs,
    path::{Path, PathBuf},
};

use qmesh::{Config, RestartPolicy, limit::Limit};
use qmesh_transport::StreamConfig;

/// Units in nanoseconds, as the page and `Duration`'s `Debug` write them.
const TIME_UNITS: [(&str, f64); 8] = [
    ("ns", 1.0),
    ("µs", 1e3),
    ("ms", 1e6),
    ("s", 1e9),
    ("min", 60e9),
    ("h", 3600e9),
    ("day", 86_400e9),
    ("days", 86_400e9),
];
const SIZE_UNITS: [(&str, f64); 4] =
    [("", 1.0), ("KiB", 1024.0), ("MiB", 1_048_576.0), ("GiB", 1_073_741_824.0)];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Value {
    Number(f64),
    Nanoseconds(f64),
}

/// The values of one setting, by preset. A range has two values.
type Defaults = Vec<Vec<Value>>;

/// A table row, with the headings of its table.
struct Row {
    headings: Vec<String>,
    cells: Vec<String>,
}

impl Row {
    fn lists_constants(&self) -> bool {
        self.headings.last().is_some_and(|heading| heading == "Constant")
    }
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the tests are in the workspace").to_owned()
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn rows() -> Vec<Row> {
    let cells = |line: &str| -> Vec<String> {
        line.trim_matches('|').split('|').map(|cell| cell.trim().replace('`', "")).collect()
    };
    let page = read(&root().join("docs/reference/limits.md"));
    let mut rows = Vec::new();
    for table in page.split("\n\n").filter(|block| block.starts_with('|')) {
        let headings = cells(table.lines().next().expect("a table has headings"));
        rows.extend(table.lines().skip(2).map(|line| Row { headings: headings.clone(), cells: cells(line) }));
    }
    rows
}

/// Parses a number with an optional unit: `1,250,000`, `4 MiB`, `1.5 s` or `1.5s`.
fn quantity(text: &str) -> Option<Value> {
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let number: f64 = number.trim().replace(',', "").parse().ok()?;
    let scaled = |units: &[(&str, f64)]| Some(number * units.iter().find(|(name, _)| *name == unit)?.1);
    scaled(&SIZE_UNITS).map(Value::Number).or_else(|| Some(Value::Nanoseconds(scaled(&TIME_UNITS)?.round())))
}

fn quantities(cell: &str, separator: &str) -> Vec<Value> {
    let parse = |text| quantity(text).unwrap_or_else(|| panic!("`{text}` is not a number with a known unit"));
    cell.split(separator).map(parse).collect()
}

/// The numeric fields of a value by their paths, read from its `Debug` output so that none is missed.
fn numeric_fields(value: &impl Debug) -> BTreeMap<String, Vec<Value>> {
    let text = format!("{value:#?}");
    let mut fields = BTreeMap::<_, Vec<_>>::new();
    let mut path = Vec::new();
    for line in text.lines().skip(1) {
        let depth = (line.len() - line.trim_start().len()) / 4;
        let line = line.trim().trim_end_matches(',');
        // The elements of a tuple have no names, and belong to the enclosing field.
        let (name, value) = line.split_once(": ").map_or((None, line), |(name, value)| (Some(name), value));
        path.truncate(depth.saturating_sub(1));
        path.extend(name);
        if let Some(value) = quantity(value) {
            fields.entry(path.join(".")).or_default().push(value);
        }
    }
    fields
}

/// All numeric settings, by type and field.
fn settings() -> BTreeMap<(String, String), Defaults> {
    let presets = [Config::local(), Config::lan(), Config::wan()];
    let of_presets = presets.iter().flat_map(|config| {
        [
            ("qmesh::Config", numeric_fields(config)),
            ("qmesh_transport::StreamConfig", numeric_fields(&StreamConfig::from(&config.quic))),
        ]
    });
    let with_defaults = Limit::ALL.iter().filter(|limit| limit.default_max() < usize::MAX);
    let named =
        with_defaults.map(|limit| (limit.to_string(), quantities(&limit.default_max().to_string(), ";")));
    let others = [
        ("--limit", named.collect()),
        ("qmesh::RestartPolicy", numeric_fields(&RestartPolicy::default())),
        ("qmesh_gateway::Limits", numeric_fields(&qmesh_gateway::Limits::default())),
        ("qmesh_services::mailbox::Limits", numeric_fields(&qmesh_services::mailbox::Limits::default())),
        ("qmesh_qtalk::Config", numeric_fields(&qmesh_qtalk::Config::default())),
        ("qmesh_qtalk::PeerConfig", numeric_fields(&qmesh_qtalk::PeerConfig::default())),
    ];
    let mut settings = BTreeMap::<_, Defaults>::new();
    for (owner, fields) in of_presets.chain(others) {
        for (field, values) in fields {
            settings.entry((owner.to_owned(), field)).or_default().push(values);
        }
    }
    // The page gives a single value where all presets agree.
    for defaults in settings.values_mut().filter(|defaults| defaults.iter().all(|each| *each == defaults[0]))
    {
        defaults.truncate(1);
    }
    settings
}

/// The path and the value expression of each top-level constant of the libraries. A path looks like
/// `::runtime::config::TIMEOUT_MAX`.
fn constants() -> Vec<(String, String)> {
    let mut constants = Vec::new();
    let mut directories =
        ["transport", "discovery", "runtime", "services"].map(|name| root().join(name)).to_vec();
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(&directory).expect("a directory is readable") {
            let path = entry.expect("an entry is readable").path();
            if path.is_dir() && !path.ends_with("tests") {
                directories.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let file =
                    path.strip_prefix(root()).expect("the file is in the workspace").with_extension("");
                let parts = file.iter().map(|part| part.to_string_lossy()).filter(|part| part != "src");
                let module = parts.collect::<Vec<_>>().join("::");
                let text = read(&path);
                let found = text.lines().filter_map(constant);
                constants
                    .extend(found.map(|(name, value)| (format!("::{module}::{name}"), value.to_owned())));
            }
        }
    }
    constants
}

/// The name and the expression of the top-level constant that a line defines.
fn constant(line: &str) -> Option<(&str, &str)> {
    let (_, definition) = line.split_once("const ").filter(|_| !line.starts_with([' ', '/']))?;
    let (name, rest) = definition.split_once(": ")?;
    Some((name, rest.split_once(" = ")?.1.trim_end_matches(';')))
}

/// Evaluates a Rust expression of integers, products, shifts and durations.
fn evaluate(expression: &str) -> Option<Value> {
    let Some(duration) = expression.strip_prefix("Duration::from_") else {
        return quantity(&integer(expression)?.to_string());
    };
    let (unit, count) = duration.trim_end_matches(')').split_once('(')?;
    let units = [("hours", "h"), ("mins", "min"), ("secs", "s"), ("millis", "ms"), ("micros", "µs")];
    quantity(&format!("{} {}", integer(count)?, units.iter().find(|(name, _)| *name == unit)?.1))
}

fn integer(expression: &str) -> Option<u64> {
    if let Some((left, right)) = expression.split_once(" << ") {
        return Some(integer(left)? << integer(right)?);
    }
    expression.split(" * ").map(|factor| factor.replace('_', "").parse::<u64>().ok()).product()
}

#[test]
fn every_setting_has_one_row_with_its_default() {
    let mut settings = settings();
    let mut mismatches = Vec::new();
    for Row { headings, cells } in rows().iter().filter(|row| !row.lists_constants()) {
        let name = (headings[0].clone(), cells[0].clone());
        let documented: Defaults = cells[1].split(" / ").map(|preset| quantities(preset, " to ")).collect();
        match settings.remove(&name) {
            None => mismatches.push(format!("{name:?} is not a setting, or has two rows")),
            Some(defaults) if defaults == documented => {}
            Some(defaults) => {
                mismatches.push(format!("{name:?} is {defaults:?}, but the page has {}", cells[1]))
            }
        }
    }
    mismatches.extend(settings.keys().map(|name| format!("{name:?} has no row")));
    assert!(mismatches.is_empty(), "docs/reference/limits.md:\n{}", mismatches.join("\n"));
}

#[test]
fn every_fixed_limit_equals_its_constant() {
    let constants = constants();
    let (mut mismatches, mut compared) = (Vec::new(), 0);
    for Row { cells, .. } in rows().iter().filter(|row| row.lists_constants()) {
        let (documented, names) = (quantities(&cells[1], "; "), cells[2].split("; "));
        assert_eq!(documented.len(), names.clone().count(), "each value needs a constant: {cells:?}");
        for (name, documented) in names.zip(documented) {
            let suffix = format!("::{name}");
            let found: Vec<_> = constants.iter().filter(|(path, _)| path.ends_with(&suffix)).collect();
            match found[..] {
                [(_, expression)] if evaluate(expression) == Some(documented) => compared += 1,
                [(_, expression)] => {
                    mismatches.push(format!("{name} is {expression}, but the page has {}", cells[1]))
                }
                _ => {
                    mismatches.push(format!("{name} must match exactly one constant, and matches {found:?}"))
                }
            }
        }
    }
    assert!(mismatches.is_empty(), "docs/reference/limits.md:\n{}", mismatches.join("\n"));
    assert!(compared > 40, "only {compared} constants were compared");
}

#[test]
fn values_compare_equal_across_notations() {
    assert_eq!(quantity("1,250,000"), Some(Value::Number(1_250_000.0)));
    assert_eq!(quantity("1.5 s"), quantity("1500ms"));
    assert_ne!(quantity("1 ns"), quantity("1"));
    assert_eq!([quantity("true"), quantity("4 apples"), evaluate("OTHER * 2")], [None; 3]);
    assert_eq!(evaluate("4 << 20"), Some(Value::Number(4_194_304.0)));
    assert_eq!(evaluate("4 * 1024 * 1024"), quantity("4 MiB"));
    assert_eq!(evaluate("Duration::from_secs(24 * 60 * 60)"), quantity("1 day"));
}
