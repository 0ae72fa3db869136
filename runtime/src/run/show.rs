//! `config show`: each setting, its value, and where the value comes from.

use std::io::{self, Write as _};

use serde::Serialize;
use serde_json::json;

use crate::run::{
    secrets,
    settings::{Origin, Settings},
};

/// A setting of the node or of the program.
#[derive(Debug, Serialize)]
struct Row {
    key: String,
    value: Option<String>,
    /// Where the value comes from: the command line, a variable, the file or the default.
    from: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    flag: Option<String>,
    variable: Option<String>,
    /// Whether a change needs a restart, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    restart: Option<bool>,
}

/// Prints the settings, as a human-readable table or as one line of JSON.
///
/// # Errors
/// Fails if standard output cannot be written. A closed pipe is not an error.
pub fn print(settings: &Settings, in_json: bool) -> io::Result<()> {
    let rows = rows(settings);
    let file = settings.file().map(|path| path.display().to_string());
    let text = if in_json {
        json!({ "file": file, "settings": rows }).to_string()
    } else {
        let file = file.unwrap_or_else(|| "none (no qmesh.toml in the current directory)".to_owned());
        format!("{}\n\nsettings file: {file}", table(&rows))
    };
    match writeln!(io::stdout().lock(), "{text}") {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written,
    }
}

fn rows(settings: &Settings) -> Vec<Row> {
    let node_rows = settings.applied.iter().map(|applied| Row {
        key: applied.setting.key.to_owned(),
        value: applied.value.as_deref().map(secrets::hide_within),
        from: applied.origin.to_string(),
        flag: Some(format!("--{}", applied.setting.flag())),
        variable: Some(applied.setting.variable()),
        restart: Some(!applied.setting.is_live),
    });
    let program_rows = settings.table_values().into_iter().map(|entry| Row {
        value: Some(secrets::hide(&entry.key, &entry.value)),
        variable: if let Origin::Variable(name) = &entry.origin { Some(name.clone()) } else { None },
        from: entry.origin.to_string(),
        key: entry.key,
        flag: None,
        restart: None,
    });
    node_rows.chain(program_rows).collect()
}

fn table(rows: &[Row]) -> String {
    let cells = rows.iter().map(|row| [row.key.as_str(), row.value.as_deref().unwrap_or("-"), &row.from]);
    let cells: Vec<_> = [["SETTING", "VALUE", "FROM"]].into_iter().chain(cells).collect();
    let width = |column: usize| cells.iter().map(|row| row[column].chars().count()).max().unwrap_or_default();
    let (key, value) = (width(0), width(1));
    let line = |row: &[&str; 3]| format!("{:key$}  {:value$}  {}", row[0], row[1], row[2]);
    cells.iter().map(line).collect::<Vec<_>>().join("\n")
}
