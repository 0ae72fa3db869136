//! References as values: their string form, and how descriptions represent them.

use std::{collections::HashSet, time::Duration};

use qmesh::{
    Codec, ParseRemoteError, Reason, Remote, description::Description, prelude::*, schemars::schema_for,
};
use serde_json::json;

use super::{CounterClient, CounterContract, counters};

const NODE: &str = "mfrggzdfmztwq2lknnwg23tpoa";
const ID: &str = "000102030405060708090a0b0c0d0e0f";

fn parse(text: &str) -> Result<Remote<CounterClient>, ParseRemoteError> {
    text.parse()
}

#[test]
fn a_reference_is_the_same_text_in_every_codec() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Untagged {
        Number(u8),
        Counter(Remote<CounterClient>),
    }

    let texts = ["", "/ada", "/a@b.c/#\n", &format!("#{ID}")].map(|end| format!("a.B@{NODE}.7{end}"));
    for text in &texts {
        let remote = parse(text).unwrap();
        assert_eq!(
            (&remote.to_string(), remote.node().to_string(), remote.incarnation()),
            (text, NODE.into(), 7)
        );
        for codec in [Codec::Exact, Codec::MessagePack, Codec::Json] {
            let written = codec.encode(&remote).unwrap();
            assert_eq!(codec.decode::<String>(&written).unwrap(), *text);
            assert_eq!(codec.decode::<Untagged>(&written).unwrap(), Untagged::Counter(remote.clone()));
        }
    }
    let deduplicated: HashSet<_> = texts.iter().chain(&texts).map(|text| parse(text).unwrap()).collect();
    assert_eq!(deduplicated.len(), texts.len());
    assert_eq!(format!("{:?}", parse(&texts[3]).unwrap()), format!("Remote(a.B@{NODE}.7#…)"));
}

#[test]
fn a_malformed_reference_is_refused_with_the_part_that_is_wrong() {
    for (text, expected) in [
        (String::new(), ParseRemoteError::Form),
        (format!("a.B@{NODE}"), ParseRemoteError::Form),
        (format!("@{NODE}.7"), ParseRemoteError::Service),
        (format!("a b@{NODE}.7"), ParseRemoteError::Service),
        (format!("{}@{NODE}.7", "a".repeat(101)), ParseRemoteError::Service),
        ("a.B@node-0.7".to_owned(), ParseRemoteError::Node),
        (format!("a.B@{}.7", NODE.to_uppercase()), ParseRemoteError::Node),
        (format!("a.B@{}b.7", &NODE[..25]), ParseRemoteError::Node),
        (format!("a.B@{NODE}."), ParseRemoteError::Incarnation),
        (format!("a.B@{NODE}.07"), ParseRemoteError::Incarnation),
        (format!("a.B@{NODE}.+7"), ParseRemoteError::Incarnation),
        (format!("a.B@{NODE}.18446744073709551616"), ParseRemoteError::Incarnation),
        (format!("a.B@{NODE}.7/"), ParseRemoteError::Key),
        (format!("a.B@{NODE}.7/{}", "k".repeat(257)), ParseRemoteError::Key),
        (format!("a.B@{NODE}.7#1"), ParseRemoteError::Callback),
        (format!("a.B@{NODE}.7#+{}", &ID[1..]), ParseRemoteError::Callback),
        (format!("a.B@{NODE}.7#{ID}/ada"), ParseRemoteError::Callback),
    ] {
        assert_eq!(parse(&text), Err(expected), "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_json_reference_is_accepted_and_a_malformed_one_is_not_executed() {
    let mesh = counters().await;
    let (node, remote) = (mesh.node(1), mesh.node(0).remote::<CounterClient>().unwrap());
    let add_at = async |other| {
        let arguments = json!({ "other": other, "amount": 2 });
        node.call_json("remote.Counter", "add_at", &arguments, Duration::from_secs(1)).await
    };
    assert_eq!(add_at(json!(remote)).await.unwrap(), 2);
    for (wrong, message) in
        [(json!("node-0"), "SERVICE@NODE.INCARNATION"), (json!(7), "the text of a reference")]
    {
        let error = add_at(wrong).await.unwrap_err();
        let failure = error.failure().unwrap();
        assert_eq!((failure.outcome(), failure.reason()), (Outcome::NotExecuted, Reason::BadArguments));
        assert!(failure.detail().contains(message), "{failure}");
    }
    drop(node);
    mesh.shutdown().await;
}

#[test]
fn a_description_includes_referenced_contracts_even_recursively() {
    let description = Description::of::<CounterContract>();
    let myself = description.methods.iter().find(|method| method.name == "myself").unwrap();
    assert_eq!(myself.answer.schema, Some(json!({ "$ref": "#/$defs/RemoteOfRemoteCounter" })));
    let schema = &description.definitions["RemoteOfRemoteCounter"];
    assert_eq!(
        (&schema["type"], &schema["format"]),
        (&json!("string"), &json!("qmesh-remote:remote.Counter"))
    );

    let embedded = description.remote_contract("remote.Counter").unwrap();
    assert_eq!((&embedded.service, &embedded.methods), (&description.service, &description.methods));
    assert_eq!(embedded.remote_contract("remote.Counter"), None);
    assert_eq!(description.remote_contract("remote.Other"), None);
}

#[test]
fn the_schema_of_a_failure_omits_the_stale_reason() {
    assert!(!schema_for!(Failure).as_value().to_string().contains("Stale"));
}
