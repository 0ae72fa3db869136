//! The check of keys in JSON arguments.

use std::collections::BTreeMap;

use qmesh::Codec;
use serde::Deserialize;
use serde_json::{Value, json};

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
struct Order {
    #[serde(alias = "buyerId")]
    buyer_id: u32,
    parts: Vec<Self>,
    by_shelf: BTreeMap<u32, Self>,
    labels: BTreeMap<String, Value>,
    state: Option<State>,
    #[serde(deserialize_with = "qmesh::__private::read_oneof")]
    choice: Option<State>,
    open: Option<Open>,
    raw: Option<qmesh::Json>,
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum State {
    OnHold { until_day: Option<u32> },
    SplitFrom(Box<Order>),
}

#[derive(Debug, PartialEq, Deserialize)]
struct Open {
    id: Option<u32>,
    #[serde(flatten)]
    rest: BTreeMap<String, u32>,
}

fn arguments(json: &str) -> Result<Order, String> {
    Codec::Json.arguments(json.as_bytes()).map_err(|error| error.to_string())
}

#[test]
fn a_misspelled_key_is_rejected_with_its_path_and_the_valid_names() {
    for (value, path, meant) in [
        (json!({"buyer-id": 1}), "buyer-id", "buyerId"),
        (json!({"parts": [{}, {"Labels": {}}]}), "parts[1].Labels", "labels"),
        (json!({"by_shelf": {"7": {"byShelf": {}}}}), "by_shelf[7].byShelf", "by_shelf"),
        (json!({"state": {"on_hold": {"untilDay": 1}}}), "state.on_hold.untilDay", "until_day"),
        (json!({"state": {"split_from": {"RAW": 1}}}), "state.split_from.RAW", "raw"),
        (json!({"choice": {"onHold": {}}}), "choice.onHold", "on_hold"),
    ] {
        let error = arguments(&value.to_string()).unwrap_err();
        assert!(error.starts_with(&format!("{path}: unknown field; the fields are: ")), "{error}");
        assert!(error.contains(&format!("(did you mean {meant}?)")), "{error}");
        // Replies and stored values are not checked.
        Codec::Json.decode::<Order>(value.to_string().as_bytes()).unwrap();
    }
    assert!(arguments(r#"{"\u0050arts": []}"#).unwrap_err().starts_with("Parts: unknown field"));
}

#[test]
fn an_unknown_variant_is_rejected_with_its_path() {
    let error = arguments(r#"{"parts": [{"state": "gone"}]}"#).unwrap_err();
    assert!(error.starts_with("parts[0].state: unknown variant `gone`, expected `on_hold`"), "{error}");
}

#[test]
fn aliases_maps_flattened_fields_and_newer_keys_are_accepted() {
    let value = json!({
        "buyerId": 1, "newer": {"Parts": 1}, "labels": {"Parts": {"Labels": 2}}, "choice": {"newer": 3},
        "open": {"ID": 4}, "raw": {"Raw": 5},
    });
    let expected = Order {
        buyer_id: 1,
        labels: [("Parts".to_owned(), json!({"Labels": 2}))].into(),
        open: Some(Open { id: None, rest: [("ID".to_owned(), 4)].into() }),
        raw: r#"{"Raw":5}"#.parse().ok(),
        ..Order::default()
    };
    assert_eq!(arguments(&value.to_string()), Ok(expected));
}
