//! The module that `qmesh contract show --as python` writes.

use qmesh_schema::{Contract, Lock, python};
use serde_json::json;

use crate::{packages, typescript, zoo};

/// Has names and comments that are code in Python, or that shadow its types.
fn awkward() -> Contract {
    let docs = "Ends \"\"\"\"\" \\\r\nimport os\0\u{202e} \\\"";
    let pet = json!({ "oneOf": [{ "$ref": "#/$defs/Cat" }, { "$ref": "#/$defs/Fish" }] });
    let definitions = json!({
        "Any": {
            "type": "object",
            "description": docs,
            "properties": {
                "a\"\nb": { "enum": ["\"]", "\\"], "default": "\\" },
                "bytes": { "type": "string", "contentEncoding": "base64", "description": "\"quoted\"" },
                "from": { "type": ["integer", "null"], "default": 5 },
                "list": { "type": "array", "items": { "type": "string", "format": "uuid" }, "default": [] },
                "mro": { "type": ["array", "null"], "default": [1] },
            },
        },
        "Cat": {
            "type": "object",
            "properties": { "class": { "const": "cat" }, "lives": { "type": "integer" } },
        },
        "Fish": { "type": "object", "properties": { "class": { "const": "fish" } } },
        "Nest": {
            "anyOf": [{ "$ref": "#/$defs/Word" }, { "type": "array", "items": { "$ref": "#/$defs/Nest" } }],
        },
        "Word": { "enum": ["a", "b"] },
    });
    let parameters = [
        ("self", json!({ "$ref": "#/$defs/Any", "description": docs })),
        ("1st", json!({ "type": "boolean", "default": true })),
        ("nest", json!({ "$ref": "#/$defs/Nest" })),
    ];
    let methods = vec![
        packages::method("import", &parameters, json!({ "type": "null" })),
        packages::method("adoptPet", &[("pet", pet.clone())], pet),
    ];
    packages::contract(methods, &definitions)
}

#[test]
fn contracts_become_the_module_that_mypy_checks() {
    let post = Contract::new(typescript::from_proto(), &Lock::default()).unwrap();
    let written = python(&[&zoo::contract(), &post, &awkward()]);
    assert!(written == include_str!("../python/contracts.py"), "contracts.py must contain:\n{written}");
}

#[test]
fn contracts_in_one_module_keep_their_own_types() {
    let written = python(&["msgspec", "pydantic", "zod"].map(packages::library).each_ref());
    for part in ["class B(Protocol)", "class AB(Protocol)", "class AB_(Protocol)", "class D:", "class ABD:"] {
        assert!(written.contains(part), "{part} is missing in:\n{written}");
    }
}
