//! `contracts.lock`, and the field numbers that it stores.

use std::collections::BTreeMap;

use qmesh::description::Description;
use qmesh_schema::{Contract, Lock, LockError, proto};
use serde_json::{Value, json};

use crate::{
    descriptions::description_with_parameter, from_proto, protobuf::assert_proto_matches_descriptors, zoo,
};

/// Every later version must be able to open this file. Do not regenerate it.
const VERSION_1: &str = include_str!("../version-1.lock");

/// A method `get` with parameters of these names.
fn with_parameters<S: ToString>(names: impl IntoIterator<Item = S>) -> Description {
    let mut description = description_with_parameter(json!({ "type": "boolean" }), []);
    let template = description.methods[0].parameters.remove(0);
    for name in names {
        description.methods[0].parameters.push(template.clone());
        description.methods[0].parameters.last_mut().unwrap().name = name.to_string();
    }
    description
}

fn numbers(description: Description, lock: &Lock) -> BTreeMap<String, u32> {
    let contract = Contract::new(description, lock).unwrap();
    contract.methods()[0].parameters.fields.iter().map(|field| (field.name.clone(), field.number)).collect()
}

fn lock_with(descriptions: &[Description]) -> Lock {
    let mut lock = Lock::default();
    lock.update(descriptions).unwrap();
    Lock::parse(&lock.to_string()).unwrap()
}

#[test]
fn a_version_1_file_round_trips_unchanged() {
    let lock = Lock::parse(VERSION_1).unwrap();
    assert_eq!(lock.to_string(), VERSION_1);
    for description in lock.descriptions() {
        // The name hash must never change: gateways without a lock file depend on it.
        let [with, without] =
            [&lock, &Lock::default()].map(|lock| Contract::new(description.clone(), lock).unwrap());
        assert_eq!(proto(&with), proto(&without));
    }
    assert_eq!(lock.descriptions().count(), 2);
}

#[test]
fn descriptions_round_trip_through_the_file() {
    let descriptions = [zoo::description(), from_proto::description()];
    assert!(lock_with(&descriptions).descriptions().eq(&descriptions));
}

#[test]
fn crlf_changes_nothing() {
    let saved = VERSION_1.replace('\n', "\r\n");
    assert_eq!(Lock::parse(&saved).unwrap(), Lock::parse(VERSION_1).unwrap());
}

#[test]
fn numbers_are_independent_of_order_and_of_the_lock() {
    let first = numbers(with_parameters(["a", "b"]), &lock_with(&[with_parameters(["a", "b"])]));
    let mut later = numbers(with_parameters(["c", "b", "a"]), &Lock::default());
    later.remove("c");
    assert_eq!(first, later);
}

#[test]
fn names_that_hash_into_the_forbidden_range_do_not_collide() {
    let number_without_other_parameters = numbers(with_parameters(["node"]), &Lock::default())["node"];
    assert_eq!(
        numbers(with_parameters(["caller", "node"]), &Lock::default())["node"],
        number_without_other_parameters
    );
}

#[test]
fn a_lock_keeps_numbers_when_hashes_collide() {
    let names = |count| (0..count).rev().map(|index| format!("p{index}"));
    let (few, many) = (with_parameters(names(1500)), with_parameters(names(3000)));
    let lock = lock_with(std::slice::from_ref(&few));
    let before = numbers(few, &lock);
    let numbers_are_unchanged =
        |after: BTreeMap<_, _>| before.iter().all(|(name, number)| after[name] == *number);
    assert!(
        !numbers_are_unchanged(numbers(many.clone(), &Lock::default())),
        "the test needs a hash collision, but there is none"
    );
    assert!(numbers_are_unchanged(numbers(many, &lock)));
}

#[test]
fn a_removed_number_is_reserved_for_its_own_name() {
    let names = |range: std::ops::Range<u32>| with_parameters(range.map(|index| format!("p{index}")));
    let mut lock = lock_with(&[names(0..1500)]);
    let removed = numbers(names(0..1500), &lock);
    lock.update(&[names(0..0)]).unwrap();
    lock.retain(|_| false);
    let lock = Lock::parse(&lock.to_string()).unwrap();
    let reuses_a_number = |lock: &Lock| {
        numbers(names(1500..3000), lock).values().any(|new| removed.values().any(|old| old == new))
    };
    assert!(reuses_a_number(&Lock::default()) && !reuses_a_number(&lock));
    // Names that are added again get their old numbers, which endpoints of the older version still use.
    assert_eq!(numbers(names(0..1500), &lock), removed);
    let contract = Contract::new(names(1..1500), &lock).unwrap();
    assert!(proto(&contract).contains(&format!("reserved {};", removed["p0"])));
    assert_proto_matches_descriptors(&contract);
}

#[test]
fn numbers_can_be_chosen_in_the_file_if_protobuf_allows_them() {
    let edited = |owner: Value| {
        let mut file: Value =
            serde_json::from_str(&lock_with(&[with_parameters(["a", "b"])]).to_string()).unwrap();
        file["numbers"]["a.B"]["get()"] = owner;
        Lock::parse(&file.to_string())
    };
    let lock = edited(json!({ "used": { "a": 1, "b": 2 } })).unwrap();
    assert!(numbers(with_parameters(["b", "a"]), &lock).into_values().eq([1, 2]));
    for wrong in [
        json!({ "a": 0 }),
        json!({ "a": 19_000 }),
        json!({ "a": 1 << 29 }),
        json!({ "a": 1, "b": 1 }),
        json!({ "a": 7 }),
        json!({ "c": 8 }),
    ] {
        assert!(
            matches!(edited(json!({ "used": wrong, "reserved": { "c": 7 } })), Err(LockError::Number { .. })),
            "{wrong}"
        );
    }
}

#[test]
fn an_invalid_file_gets_a_specific_error() {
    for (text, why) in [
        ("", "not a lock file"),
        (r#"{"version":2,"other":[]}"#, "has version 2"),
        (r#"{"version":1,"numbers":{},"contracts":{},"notes":1}"#, "unknown field `notes`"),
        ("{\n<<<<<<< HEAD\n", "line 2 has a merge conflict marker"),
    ] {
        let error = Lock::parse(text).unwrap_err().to_string();
        assert!(error.contains(why), "{error}");
    }
}
