//! Finds the options, policy keys and ways in the source, so that a new one fails until it has its cells.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use qmesh::policy::Policy;

use super::{probes::PROBES, ways::WAYS};

/// What the search finds besides options and ways.
const OTHER_NAMES: [&str; 6] = [
    // The call itself, and its client.
    "method arguments download called call call_metered from_client",
    // It has an effect only within a handler: see `tests/mesh/nested.rs`.
    "detached",
    // How `qmesh call` reaches a node or a qtalk peer.
    "target peer_format raw server_ca server_token",
    // Plain metadata.
    "qmesh-server-authorization",
    // Services and helpers, which take no calls from outside.
    "clock echo fuzzing mailbox outside store topics",
    // The parts of the gateway, and the importer, which serves calls.
    "args dispatch gateway http import port protocols run cbor __cli",
];

fn path(relative: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(relative)
}

fn read(relative: &str) -> String {
    fs::read_to_string(path(relative)).unwrap()
}

/// The names that follow `prefix`, outside comments.
fn names_after<'a>(lines: impl Iterator<Item = &'a str>, prefix: &str) -> Vec<String> {
    let code = lines.map(str::trim).filter(|line| !line.starts_with("//"));
    let names = code.filter_map(|line| {
        line.split_once(prefix)?.1.split(|it: char| !it.is_alphanumeric() && !"_-".contains(it)).next()
    });
    names.filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

/// The lines of the item that starts with `head`.
fn item<'a>(source: &'a str, head: &str) -> impl Iterator<Item = &'a str> {
    source.split_once(head).unwrap().1.lines().take_while(|line| *line != "}")
}

fn public_functions(relative: &str, from: &str) -> Vec<String> {
    let source = read(relative);
    names_after(
        source.split_once(from).unwrap().1.lines().filter(|line| line.trim().starts_with("pub ")),
        "fn ",
    )
}

/// The types that get their setters from the shared macro, and their own public functions.
fn builders(directory: &Path) -> Vec<String> {
    let of_entry = |entry: PathBuf| {
        if entry.is_dir() {
            return builders(&entry);
        }
        let source = fs::read_to_string(&entry).unwrap();
        let Some((before, _)) = source.split_once("    setters! {") else { return Vec::new() };
        let mut names = public_functions(entry.to_str().unwrap(), "");
        names.extend(names_after(before.lines(), "pub struct ").pop());
        names
    };
    fs::read_dir(directory).unwrap().flat_map(|entry| of_entry(entry.unwrap().path())).collect()
}

/// The keys of a table, which the parser lists for an unknown one.
fn policy_keys(table: &str, header: &str) -> Vec<String> {
    let error = Policy::parse(&format!("{header}\nzzzzzzzz = 1")).unwrap_err().to_string();
    let keys = error.split_once("its keys are ").unwrap().1.split(", ");
    keys.map(|key| format!("{table}.{key}")).collect()
}

#[test]
fn every_option_policy_key_and_way_in_the_source_has_its_cells() {
    let (client, headers) = (read("runtime/src/client.rs"), read("services/ingress/src/headers.rs"));
    let mut lists = vec![
        public_functions("runtime/src/client/setters.rs", ""),
        public_functions("runtime/src/client/raw/client.rs", ""),
        public_functions("runtime/src/durable/turns/context.rs", "Call<C, A, R> {"),
        builders(&path("runtime/src/client")),
        names_after(item(&client, "trait ServiceClient").filter(|line| line.contains("-> Self")), "fn "),
        names_after(item(&read("runtime/src/client/raw/client.rs"), "struct RawRequest"), "pub "),
        names_after(item(&read("services/cli/src/commands/call.rs"), "struct Args"), ""),
        names_after(headers.lines(), "&str = \""),
        names_after(read("services/gateway/src/protocols.rs").lines(), "mod "),
        names_after(read("services/gateway/src/lib.rs").lines(), "mod "),
        names_after(read("services/builtin/src/lib.rs").lines(), "pub mod "),
        policy_keys("", ""),
        policy_keys("service", "[service.\"a.A\"]"),
        policy_keys("method", "[service.\"a.A\".method.run]"),
    ];
    lists
        .extend(["allow", "deny", "limit", "fault"].map(|table| policy_keys(table, &format!("[[{table}]]"))));
    let found: BTreeSet<_> = lists.iter().flatten().map(String::as_str).collect();
    let covers = PROBES.iter().map(|probe| probe.covers).chain(WAYS.iter().map(|way| way.covers));
    let covered: BTreeSet<_> = covers.chain(OTHER_NAMES).flat_map(str::split_whitespace).collect();
    let (new, gone) = (&found - &covered, &covered - &found);
    assert!(
        new.is_empty() && gone.is_empty(),
        "without a probe or a driver: {new:?}; not in the source: {gone:?}"
    );
}
