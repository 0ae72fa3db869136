//! Descriptions of contracts: the output of the attribute and the derive, and how nodes serve it.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use qmesh::{
    Authority, Json, Reason,
    description::{Description, MethodDescription, ProtobufOrigin},
    diagnostics::ControlClient,
    directory::NodeState,
    prelude::*,
    testing::Mesh,
};
use serde_json::{Value, json};
use tokio::time::sleep;

/// One line of a cart.
#[derive(Serialize, Deserialize, Describe)]
struct Item {
    /// How many of them.
    #[schemars(range(min = 1))]
    count: u32,
    note: Option<String>,
    #[serde(default)]
    tags: Vec<String>,
    #[serde(skip_deserializing)]
    total: u64,
    #[serde(default, skip_serializing)]
    #[expect(dead_code, reason = "only its schema matters")]
    secret: String,
    parts: Vec<Self>,
    picture: Bytes,
}

#[derive(Serialize, Deserialize, Describe)]
#[serde(rename_all = "snake_case")]
enum CartError {
    /// Nothing is in the cart.
    Empty,
    TooMany {
        limit: Option<u32>,
    },
    Upstream(Failure),
}

#[derive(Serialize, Deserialize, Describe)]
struct Page<T> {
    items: Vec<T>,
}

#[derive(Serialize, Deserialize)]
struct Undescribed;

/// A cart.
///
///     Indented.
#[doc = concat!(" By a ", "macro.")]
#[qmesh::service(name = "shop.Cart")]
trait Cart {
    /// Adds an item.
    async fn add(&mut self, cx: &Context, item: Item, r#type: u8) -> Result<u64, CartError>;
    #[idempotent]
    async fn page(&self, extra: Json) -> Page<Item>;
    #[oneway]
    async fn clear(&mut self);
    async fn trade(&self, given: Receiver<Item>, limit: u32) -> Result<Receiver<String>, String>;
    async fn inner(&self, some: BTreeMap<String, Vec<Undescribed>>, plain: bool) -> Page<Undescribed>;
}

fn cart() -> Description {
    Description::of::<CartContract>()
}

fn method(name: &str) -> MethodDescription {
    cart().methods.into_iter().find(|method| method.name == name).unwrap()
}

fn reference(name: &str) -> Option<Value> {
    Some(json!({ "$ref": format!("#/$defs/{name}") }))
}

#[test]
fn a_contract_has_its_comments_and_its_methods_in_order() {
    let cart = cart();
    assert_eq!(cart.service, "shop.Cart");
    assert_eq!(cart.docs, "A cart.\n\n    Indented.\nBy a macro.");
    let flags = |method: &MethodDescription| {
        (method.name.clone(), [method.exclusive, method.idempotent, method.one_way, method.download])
    };
    let expected = [
        ("add", [true, false, false, false]),
        ("page", [false, true, false, false]),
        ("clear", [true, false, true, false]),
        ("trade", [false, false, false, true]),
        ("inner", [false; 4]),
    ];
    let expected = expected.map(|(name, flags)| (name.to_owned(), flags));
    assert_eq!(cart.methods.iter().map(flags).collect::<Vec<_>>(), expected);
    assert_eq!(cart.protobuf, None);
}

#[test]
fn a_method_has_schemas_of_parameters_answer_and_error() {
    let add = method("add");
    assert_eq!(add.docs, "Adds an item.");
    assert_eq!(add.signature, "add(item: Item, type: u8) -> Result<u64,CartError>");
    let parameters: Vec<_> = add.parameters.iter().map(|each| (&*each.name, &*each.ty.rust)).collect();
    assert_eq!(parameters, [("item", "Item"), ("type", "u8")]);
    assert_eq!(add.parameters[0].ty.schema, reference("Item"));
    assert_eq!(add.answer.schema.unwrap()["format"], "uint64");
    assert_eq!(add.error.unwrap().schema, reference("CartError"));
    assert_eq!(method("clear").answer.schema, Some(json!({ "type": "null" })));
    let any = method("page").parameters.remove(0).ty.schema;
    assert_eq!(any, Some(json!({ "description": "Any value of JSON." })));
}

#[test]
fn a_stream_is_described_by_its_item() {
    let trade = method("trade");
    assert_eq!(trade.parameters.iter().map(|each| &*each.name).collect::<Vec<_>>(), ["limit"]);
    assert_eq!(trade.upload.unwrap().schema, reference("Item"));
    assert_eq!((&*trade.answer.rust, trade.answer.schema), ("String", Some(json!({ "type": "string" }))));
}

#[test]
fn a_type_without_the_derive_has_no_schema_and_neither_have_its_containers() {
    let inner = method("inner");
    let [some, plain] = &inner.parameters[..] else { panic!("{inner:?}") };
    assert_eq!((&*some.ty.rust, &some.ty.schema), ("BTreeMap<String,Vec<Undescribed>>", &None));
    assert_eq!(plain.ty.schema, Some(json!({ "type": "boolean" })));
    assert_eq!(inner.answer.schema, None);
    assert_eq!(method("page").answer.schema, reference("PageOfItem"));
}

#[test]
fn one_definition_accepts_both_the_serialized_and_the_deserialized_form() {
    let item = &cart().definitions["Item"];
    assert_eq!(item["description"], "One line of a cart.");
    assert_eq!(item["required"], json!(["count", "parts", "picture"]));
    let fields = &item["properties"];
    assert_eq!(fields["count"]["description"], "How many of them.");
    assert_eq!(fields["count"]["minimum"], 1);
    assert_eq!(fields["tags"]["default"], json!([]));
    assert_eq!((&fields["total"]["readOnly"], &fields["secret"]["writeOnly"]), (&json!(true), &json!(true)));
    assert_eq!(Some(&fields["parts"]["items"]), reference("Item").as_ref());
    assert_eq!(Some(&fields["picture"]), reference("Bytes").as_ref());
}

#[test]
fn the_variants_of_an_enum_are_merged_by_name() {
    let definitions = cart().definitions;
    let variants = definitions["CartError"]["oneOf"].as_array().unwrap();
    assert_eq!(variants.len(), 3, "{variants:#?}");
    assert_eq!(variants[0]["description"], "Nothing is in the cart.");
    let too_many = &variants[1]["properties"]["too_many"];
    assert_eq!((&too_many["type"], too_many.get("required")), (&json!("object"), None), "{too_many:#}");
    // `Moving` is written as `Unavailable`, and a value may match only one variant.
    let reasons = definitions["Reason"]["oneOf"].as_array().unwrap();
    let count = |name: &str| reasons.iter().filter(|reason| reason["const"] == name).count();
    assert_eq!((count("Unavailable"), count("Moving")), (1, 1), "{reasons:#?}");
    assert_eq!(definitions["Failure"]["properties"]["detail"]["type"], "string");
}

#[test]
fn a_type_with_different_read_and_write_shapes_accepts_both() {
    #[derive(Clone, Serialize, Deserialize, Describe)]
    #[serde(from = "u8", into = "String")]
    struct Level(u8);
    impl From<u8> for Level {
        fn from(level: u8) -> Self {
            Self(level)
        }
    }
    impl From<Level> for String {
        fn from(level: Level) -> Self {
            level.0.to_string()
        }
    }
    #[qmesh::service(name = "a.Levels")]
    trait Levels {
        async fn level(&self) -> Level;
    }
    let level = &Description::of::<LevelsContract>().definitions["Level"];
    assert_eq!(
        (&level["anyOf"][0]["type"], &level["anyOf"][1]["type"]),
        (&json!("integer"), &json!("string"))
    );
}

mod old {
    #[derive(serde::Serialize, serde::Deserialize, qmesh::Describe)]
    pub(crate) struct Id(u32);
}

mod new {
    use qmesh as mesh;

    #[derive(serde::Serialize, serde::Deserialize, mesh::Describe)]
    #[describe(crate = mesh)]
    pub(crate) struct Id(String);
}

#[test]
fn same_named_types_keep_their_definitions_when_the_contract_evolves() {
    #[qmesh::service(name = "a.Ids")]
    trait Before {
        async fn map(&self, from: old::Id, to: new::Id);
    }
    #[qmesh::service(name = "a.Ids")]
    trait After {
        async fn add(&self, id: new::Id);
        async fn map(&self, to: new::Id, from: old::Id);
    }
    let definitions = Description::of::<BeforeContract>().definitions;
    assert_eq!(
        (&definitions["OldId"]["type"], &definitions["NewId"]["type"]),
        (&json!("integer"), &json!("string"))
    );
    assert_eq!(Description::of::<AfterContract>().definitions, definitions);
}

#[test]
fn a_generic_type_is_named_after_its_arguments() {
    #[derive(Serialize, Deserialize, Describe)]
    #[schemars(rename = "{T}Batch")]
    struct Batch<T>(Vec<T>);
    #[qmesh::service(name = "a.Pages")]
    trait Pages {
        async fn pages(&self, a: Page<Vec<u8>>, b: Page<old::Id>, c: Page<new::Id>, d: Batch<Item>);
    }
    let pages = Description::of::<PagesContract>();
    let named: Vec<_> = pages.methods[0].parameters.iter().map(|each| each.ty.schema.clone()).collect();
    let expected = ["PageOfListUint8", "DescriptionPageOfOldId", "DescriptionPageOfNewId", "ItemBatch"];
    assert_eq!(named, expected.map(reference));
    let items = &pages.definitions["DescriptionPageOfNewId"]["properties"]["items"]["items"];
    assert_eq!(Some(items), reference("NewId").as_ref());
    assert!(!serde_json::to_string(&pages).unwrap().contains("x-qmesh"), "{pages:#?}");
}

#[test]
fn same_named_types_stay_distinct_if_one_is_only_serialized() {
    #[derive(Serialize, Deserialize, Describe)]
    struct Both {
        #[serde(skip_deserializing)]
        before: Option<old::Id>,
        now: new::Id,
    }
    #[qmesh::service(name = "a.Ids")]
    trait Ids {
        async fn both(&self) -> Both;
    }
    let definitions = Description::of::<IdsContract>().definitions;
    assert_eq!(Some(&definitions["Both"]["properties"]["now"]), reference("NewId").as_ref());
    assert_eq!(definitions["NewId"]["type"], "string");
}

#[test]
fn a_type_may_contain_itself_through_transparent_types_and_flattened_maps() {
    #[derive(Serialize, Deserialize, Describe)]
    #[serde(transparent)]
    struct Forest(Vec<Tree>);
    #[derive(Serialize, Deserialize, Describe)]
    #[serde(transparent)]
    struct Tree {
        branches: BTreeMap<String, Forest>,
    }
    #[derive(Serialize, Deserialize, Describe)]
    struct Folder {
        #[serde(flatten)]
        folders: BTreeMap<String, Self>,
    }
    #[qmesh::service(name = "a.Trees")]
    trait Trees {
        async fn plant(&self, forest: Forest, folder: Folder);
    }
    let definitions = Description::of::<TreesContract>().definitions;
    assert_eq!(Some(&definitions["Forest"]["items"]), reference("Tree").as_ref());
    assert_eq!(Some(&definitions["Tree"]["additionalProperties"]), reference("Forest").as_ref());
    assert_eq!(Some(&definitions["Folder"]["additionalProperties"]), reference("Folder").as_ref());
}

#[test]
fn a_contract_from_proto_files_carries_them() {
    #[qmesh::service(name = "a.Orders", protobuf = ("orders.v1.Orders", b"files"))]
    trait Orders {
        async fn place(&self);
    }
    let origin = ProtobufOrigin { service: "orders.v1.Orders".to_owned(), files: b"files".to_vec() };
    assert_eq!(Description::of::<OrdersContract>().protobuf, Some(origin));
}

/// Counts.
#[qmesh::service(name = "a.Counter")]
trait Counter {
    async fn page(&self) -> Page<u8>;
}

#[qmesh::service(name = "a.Large", protobuf = ("a.Large", &[200; 600_000]))]
trait Large {
    async fn nothing(&self);
}

#[derive(Default)]
struct Service;

impl Counter for Service {
    async fn page(&self) -> Page<u8> {
        Page { items: Vec::new() }
    }
}

impl Large for Service {
    async fn nothing(&self) {}
}

async fn serving() -> Mesh {
    // `furnish` configures each node's builder, and `site` identifies the node.
    let mesh = Mesh::builder().nodes(2).furnish(|site, node| match site.number() {
        0 => node
            .serve(CounterServer::new(Service::default))
            .serve(CounterServer::new(Service::default).named("b.Counter"))
            .serve(LargeServer::new(Service::default)),
        _ => node,
    });
    mesh.build().await
}

#[tokio::test(start_paused = true)]
async fn a_description_has_the_name_under_which_the_service_is_served() {
    let mesh = serving().await;
    let compiled = Description::of::<CounterContract>();
    for node in mesh.nodes() {
        assert_eq!(node.describe("a.Counter").await.unwrap(), compiled);
        let renamed = Description { service: "b.Counter".to_owned(), ..compiled.clone() };
        assert_eq!(node.describe("b.Counter").await.unwrap(), renamed);
    }
}

#[tokio::test(start_paused = true)]
async fn an_unknown_service_and_a_large_description_are_failures() {
    let mesh = serving().await;
    for node in mesh.nodes() {
        let unknown = node.describe("a.Countre").await.unwrap_err();
        assert_eq!(unknown.reason(), Reason::NoEndpoint, "{unknown}");
        let large = node.describe("a.Large").await.unwrap_err();
        assert_eq!(large.reason(), Reason::TooLarge, "{large}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_draining_node_is_queried_last() {
    /// node-1
    #[qmesh::service(name = "a.Slow")]
    trait First {
        async fn wait(&self);
    }
    /// node-2
    #[qmesh::service(name = "a.Slow")]
    trait Second {
        async fn wait(&self);
    }
    struct Slow;
    impl First for Slow {
        async fn wait(&self) {
            sleep(Duration::from_secs(4)).await;
        }
    }
    impl Second for Slow {
        async fn wait(&self) {
            First::wait(self).await;
        }
    }
    for (leaving, staying) in [(1, "node-2"), (2, "node-1")] {
        let mesh = Mesh::builder().nodes(3).furnish(|site, node| match site.number() {
            1 => node.serve(FirstServer::new(|| Slow)),
            2 => node.serve(SecondServer::new(|| Slow)),
            _ => node,
        });
        let mesh = mesh.build().await;
        let (querying_node, leaving) = (mesh.node(0), mesh.node(leaving));
        let slow = querying_node.client::<FirstClient>().at(leaving.name());
        let draining = async {
            sleep(Duration::from_millis(500)).await;
            leaving.shutdown().await;
        };
        let describing = async {
            sleep(Duration::from_secs(3)).await;
            let snapshot = querying_node.directory().snapshot();
            assert!(
                snapshot.nodes().any(|node| node.state == NodeState::Draining && !node.services.is_empty())
            );
            querying_node.describe("a.Slow").await.unwrap()
        };
        let (waited, (), described) = tokio::join!(slow.wait(), draining, describing);
        assert_eq!((waited, &*described.docs), (Ok(()), staying));
    }
}

#[tokio::test]
async fn a_control_clients_describe_waits_for_the_service_to_appear() {
    let identity = Identity::issued_by(&Authority::ephemeral("home").unwrap());
    let node = |name| {
        Node::builder(name)
            .identity(identity.clone())
            .listen("quic://127.0.0.1:0".parse::<Address>().unwrap())
    };
    let seed_node = node("door").start().await.unwrap();
    let address = seed_node.addresses().remove(0);
    let mut client = ControlClient::connect(&address, &identity, "tool").await.unwrap();
    let missing = client.describe("a.Counter", Duration::from_millis(10)).await.unwrap().unwrap_err();
    assert_eq!(missing.reason(), Reason::NoEndpoint, "{missing}");
    let host = Box::pin(node("host").seed(address).serve(CounterServer::new(Service::default)).start());
    let (described, host) = tokio::join!(client.describe("a.Counter", Duration::from_secs(60)), host);
    assert_eq!(described.unwrap().unwrap(), Description::of::<CounterContract>());
    host.unwrap().shutdown().await;
}
