//! The protocol pages agree with the golden vectors.

use std::{collections::BTreeMap, fs};

use qmesh_test_support::golden;

/// The pages that explain the golden vectors.
const PAGES: [&str; 5] = [
    "protocol/nodes.md",
    "protocol/identity.md",
    "protocol/sessions.md",
    "protocol/calls.md",
    "protocol/gossip.md",
];

/// The examples in the pages: blocks of hexadecimal digits, in which `#` starts a comment.
fn examples() -> BTreeMap<String, Vec<u8>> {
    let read = |page| {
        let path = format!(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/{}"), page);
        fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"))
    };
    let text = PAGES.map(read).concat();
    let mut examples = BTreeMap::new();
    let mut blocks = text.split("\n```vector ");
    blocks.next();
    for block in blocks {
        let (name, rest) = block.split_once('\n').expect("a block has a name");
        let (hex, _) = rest.split_once("\n```").unwrap_or_else(|| panic!("the block {name} has no end"));
        let hex: Vec<_> = hex.lines().map(|line| line.split('#').next().unwrap_or_default()).collect();
        let twice = examples.insert(name.to_owned(), golden::bytes_of(&hex.join(" ")));
        assert!(twice.is_none(), "two examples of {name}");
    }
    examples
}

#[test]
fn every_golden_vector_is_an_example_of_the_document() {
    let (examples, vectors) = (examples(), golden::all());
    assert!(vectors.len() > 30, "{} vectors", vectors.len());
    for (name, bytes) in &vectors {
        let example = examples.get(name).unwrap_or_else(|| panic!("none of {PAGES:?} explains {name}"));
        assert_eq!(
            golden::hex(example),
            golden::hex(bytes),
            "{name} differs between the page (left) and docs/protocol/vectors.txt"
        );
    }
    for name in examples.keys() {
        assert!(vectors.contains_key(name), "{name} is on a page, but is not a golden vector");
    }
}
