//! The check of keys in JSON arguments.

use std::collections::BTreeMap;

use qmesh::{Caller, Codec, NodeRef, prelude::*, raw::RawRequest, testing::Mesh};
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

mod before {
    use qmesh::prelude::*;

    #[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
    pub(super) struct Filter {
        pub(super) userid: Option<u32>,
    }

    #[qmesh::service(name = "a.Search")]
    pub(super) trait Search {
        async fn find(&self, filter: Filter) -> Option<u32>;
        async fn count(&self, filters: Receiver<Filter>) -> u64;
    }
}

mod after {
    use qmesh::prelude::*;

    #[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
    pub(super) struct Filter {
        user_id: Option<u32>,
    }

    #[qmesh::service(name = "a.Search")]
    pub(super) trait Search {
        async fn find(&self, filter: Filter) -> Option<u32>;
        async fn count(&self, filters: Receiver<Filter>) -> u64;
    }

    pub(super) struct Index;

    impl Search for Index {
        async fn find(&self, filter: Filter) -> Option<u32> {
            filter.user_id
        }

        async fn count(&self, filters: Receiver<Filter>) -> u64 {
            filters.collect().await.unwrap().len() as u64
        }
    }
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
fn a_similar_key_is_ignored_if_the_field_is_present() {
    for json in [r#"{"buyer_id":1,"BuyerID":2}"#, r#"{"_buyer_id":"x","buyerId":1}"#] {
        assert_eq!(arguments(json), Ok(Order { buyer_id: 1, ..Order::default() }), "{json}");
    }
    let error = arguments(r#"{"BuyerID":2,"Parts":[],"buyer_id":1}"#).unwrap_err();
    assert!(error.starts_with("Parts: unknown field"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn only_a_typed_client_may_send_the_former_name_of_a_field() {
    let mesh = Mesh::builder().nodes(2).furnish(|site, node| match site.number() {
        0 => node,
        _ => node.serve(after::SearchServer::new(|| after::Index)),
    });
    let mesh = mesh.build().await;
    let typed = mesh.client::<before::SearchClient>(0).with_codec(Codec::Json);
    let filter = before::Filter { userid: Some(7) };
    assert_eq!(typed.find(filter.clone()).await, Ok(None));
    assert_eq!(typed.count(Receiver::of([filter])).await, Ok(1));

    let raw = NodeRef::from(&mesh.node(0)).raw("a.Search", Codec::Json, &Caller::outside("ada").unwrap());
    let arguments = r#"{"filter":{"userid":7}}"#.into();
    let error = raw.call(RawRequest { method: "find".into(), arguments, ..RawRequest::default() }).await;
    assert!(error.unwrap_err().to_string().contains("filter.userid: unknown field"));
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

#[derive(Debug, serde::Serialize, Deserialize, qmesh::Describe)]
struct Owner {
    #[serde(alias = "ownerId")]
    owner_id: Option<u32>,
}

#[derive(Debug, serde::Serialize, Deserialize, qmesh::Describe)]
#[serde(tag = "type")]
enum Event {
    Fed { gram_count: Option<u32> },
    Sold(Owner),
}

#[derive(Debug, serde::Serialize, Deserialize, qmesh::Describe)]
#[serde(untagged)]
enum Label {
    Pair(u32, Owner),
    Owned(Owner),
}

/// Has a schema, but not from `Describe`.
#[derive(Debug, serde::Serialize, Deserialize, qmesh::schemars::JsonSchema)]
#[schemars(crate = "qmesh::schemars")]
struct Foreign {
    #[serde(alias = "zipCode")]
    zip_code: u32,
}

#[derive(Debug, serde::Serialize, Deserialize, qmesh::Describe)]
struct Address {
    #[serde(flatten)]
    place: Foreign,
    #[serde(flatten)]
    by: By,
}

#[derive(Debug, serde::Serialize, Deserialize, qmesh::Describe)]
enum By {
    #[serde(alias = "by_id")]
    ById(u32),
}

#[derive(Debug, serde::Serialize, Deserialize, qmesh::Describe)]
struct Pet {
    #[serde(flatten)]
    owner: Owner,
    #[serde(default)]
    events: Vec<Event>,
    label: Option<Label>,
    #[serde(default)]
    litters: BTreeMap<String, Self>,
    #[serde(default, alias = "Extra")]
    extra: Value,
    address: Option<Address>,
    notes: Option<Notes>,
    visits: Option<Vec<Visit>>,
}

#[derive(Debug, serde::Serialize, Deserialize, qmesh::Describe)]
struct Notes {
    #[serde(flatten)]
    all: BTreeMap<String, Value>,
}

#[derive(Debug, serde::Serialize, Deserialize, qmesh::Describe)]
struct Visit {
    #[serde(flatten)]
    vaccine: Option<Vaccine>,
    #[serde(flatten)]
    by: Option<By>,
    #[serde(flatten)]
    owner: Owner,
    fee: Option<Fee>,
    #[serde(rename = "by-id")]
    checked_by: Option<u32>,
}

#[derive(Debug, serde::Serialize, Deserialize, qmesh::Describe)]
struct Vaccine {
    batch_number: u32,
}

#[derive(Debug, serde::Serialize, Deserialize, qmesh::Describe)]
#[serde(untagged)]
enum Fee {
    Paid { paid_cents: u32 },
    Waived {},
}

#[qmesh::service(name = "a.Shelter")]
trait Shelter {
    async fn admit(&self, pet: Pet) -> Option<u32>;
}

struct Kennel;

impl Shelter for Kennel {
    async fn admit(&self, pet: Pet) -> Option<u32> {
        pet.owner.owner_id
    }
}

#[tokio::test(start_paused = true)]
async fn a_service_checks_the_keys_that_serde_buffers() {
    let mesh = Mesh::builder().nodes(1).furnish(|_, node| node.serve(ShelterServer::new(|| Kennel)));
    let mesh = mesh.build().await;
    let raw = NodeRef::from(&mesh.node(0)).raw("a.Shelter", Codec::Json, &Caller::outside("ada").unwrap());
    let admit = async |pet: &Value| {
        let arguments = json!({ "pet": pet }).to_string().into();
        let request = RawRequest { method: "admit".into(), arguments, ..RawRequest::default() };
        raw.call(request).await.map(drop).map_err(|error| error.to_string())
    };
    let mut after_many_aliases = vec![json!({"ownerId": 1, "by_id": 2}); 1000];
    after_many_aliases.push(json!({"batchNumber": 1}));
    for (pet, path, meant) in [
        (json!({"OWNERID": 1}), "OWNERID", "owner_id"),
        (
            json!({"events": [{"type": "Fed"}, {"gramCount": 1, "type": "Fed"}]}),
            "events[1].gramCount",
            "gram_count",
        ),
        (json!({"events": [{"type": "Sold", "owner-id": 1}]}), "events[0].owner-id", "owner_id"),
        (json!({"label": {"ownerID": 1}}), "label.ownerID", "owner_id"),
        (json!({"label": [1, {"ownerID": 1}]}), "label[1].ownerID", "owner_id"),
        (json!({"litters": {"first": {"Label": null}}}), "litters.first.Label", "label"),
        // serde discards the errors of these types.
        (json!({"visits": [{"batchNumber": 1}]}), "visits[0].batchNumber", "batch_number"),
        (json!({"visits": [{"byID": 1, "by-id": 1}]}), "visits[0].byID", "ById"),
        (json!({"visits": [{"fee": {"paidCents": 1}}]}), "visits[0].fee.paidCents", "paid_cents"),
        (json!({"visits": after_many_aliases}), "visits[1000].batchNumber", "batch_number"),
    ] {
        let error = admit(&pet).await.unwrap_err();
        assert!(error.contains(&format!(": pet.{path}: unknown field; the fields are: ")), "{error}");
        assert!(error.contains(&format!("(did you mean {meant}?)")), "{error}");
    }
    for pet in [
        json!({"ownerId": 1, "newer": {"Label": 1}}),
        json!({"OwnerID": 2, "owner_id": 1}),
        json!({"OwnerID": 2, "ownerId": 1}),
        json!({"visits": [{"ById": 1}]}),
        json!({"notes": {"ownerID": 1, "gramCount": null}}),
        json!({"litters": {"Events": {}}, "Extra": {"Events": 1}}),
        json!({"address": {"zipCode": 1, "by_id": 2}}),
        json!({"events": [{"type": "Sold", "gramCount": 1}]}),
    ] {
        assert_eq!(admit(&pet).await, Ok(()), "{pet}");
    }
}
