//! Values arrive as they were sent, on the same node and on another node.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    time::{Duration, SystemTime},
};

use proptest::{
    collection::{btree_map, vec},
    prelude::*,
    strategy::ValueTree,
    test_runner::{Config, RngAlgorithm, TestRng, TestRunner},
};
use qmesh::{Failure, Outcome, Reason, prelude::*};
use qmesh_tests::{TestMesh, secs};
use serde_json::json;

/// Options of options, and options of types without a value.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Options {
    patch: Option<Option<u32>>,
    three: Option<Option<Option<String>>>,
    unit: Option<()>,
    unit_struct: Option<Unit>,
    limit: Option<Limit>,
    json: Option<serde_json::Value>,
    boxed: Box<Option<Option<bool>>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    skipped: Option<Option<i8>>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Unit;

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Limit(Option<u32>);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Numbers {
    unsigned: (u8, u16, u32, u64, u128),
    signed: (i8, i16, i32, i64, i128),
    floats: (f32, f64),
    letter: char,
    bytes: Vec<u8>,
    array: [u8; 5],
    mixed: (u8, u8, String),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(untagged)]
enum Target {
    Ip(IpAddr),
    Socket(SocketAddr),
    At { time: SystemTime, nested: Option<Option<u8>> },
    Name(String),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Event {
    Joined { ip: IpAddr, after: Duration, nested: Option<Option<u8>> },
    Moved(Place),
    Left,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "kind", content = "content")]
enum Adjacent {
    Path(PathBuf),
    Two(u128, IpAddr),
    Nothing(Option<()>),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum External {
    Unit,
    One(Option<Option<i64>>),
    Two(String, SocketAddr),
    Named { place: Place },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Place {
    name: String,
    #[serde(flatten)]
    address: Address,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Address {
    ip: IpAddr,
    port: Option<Option<u16>>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Everything {
    options: Options,
    numbers: Numbers,
    targets: Vec<Target>,
    events: Vec<Event>,
    adjacent: Vec<Adjacent>,
    external: Vec<External>,
    by_number: BTreeMap<i64, Place>,
    by_pair: BTreeMap<(bool, char), Option<Option<u8>>>,
}

impl std::fmt::Display for Everything {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{self:?}")
    }
}

#[qmesh::service(name = "tests.Mirror")]
trait Mirror {
    async fn same(&self, value: Everything) -> Everything;
    async fn fail(&self, value: Everything) -> Result<(), Everything>;
    async fn each(&self, values: Receiver<Everything>) -> Receiver<Everything>;
    /// Returns the value in `Debug` format, as the service received it.
    async fn told(&self, value: Everything) -> String;
    async fn number(&self, value: u128) -> u128;
    async fn float(&self, value: f64) -> f64;
    async fn owned(&self, owned: Owned) -> bool;
    async fn owner(&self) -> Owned;
    async fn size(&self, bytes: Vec<u8>) -> usize;
}

/// A type that serde can write but not read, because of `flatten` with a `u128`.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Owned {
    #[serde(flatten)]
    owner: Owner,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Owner {
    id: u128,
}

struct MirrorService;

impl Mirror for MirrorService {
    async fn same(&self, value: Everything) -> Everything {
        value
    }

    async fn fail(&self, value: Everything) -> Result<(), Everything> {
        Err(value)
    }

    async fn each(&self, values: Receiver<Everything>) -> Receiver<Everything> {
        values
    }

    async fn told(&self, value: Everything) -> String {
        format!("{value:?}")
    }

    async fn number(&self, value: u128) -> u128 {
        value
    }

    async fn float(&self, value: f64) -> f64 {
        value
    }

    async fn owned(&self, _owned: Owned) -> bool {
        true
    }

    async fn owner(&self) -> Owned {
        Owned { owner: Owner { id: 1 } }
    }

    async fn size(&self, bytes: Vec<u8>) -> usize {
        bytes.len()
    }
}

fn options() -> impl Strategy<Value = Options> {
    let json =
        prop_oneof![Just(json!(null)), Just(json!({"a": [null, 0.1]})), any::<f64>().prop_map(|x| json!(x))];
    let json = proptest::option::of(json);
    let some =
        (any::<Option<Option<u32>>>(), any::<Option<Option<Option<String>>>>(), any::<Option<()>>(), json);
    (some, any::<(Option<Option<u32>>, bool, Option<Option<bool>>)>(), any::<Option<Option<i8>>>()).prop_map(
        |((patch, three, unit, json), (limit, is_unit, boxed), skipped)| Options {
            patch,
            three,
            unit,
            unit_struct: is_unit.then_some(Unit),
            limit: limit.map(Limit),
            json,
            boxed: Box::new(boxed),
            skipped,
        },
    )
}

fn numbers() -> impl Strategy<Value = Numbers> {
    let floats = (
        prop_oneof![Just(f32::NAN), Just(f32::INFINITY), any::<f32>()],
        prop_oneof![Just(f64::NAN), Just(f64::NEG_INFINITY), any::<f64>()],
    );
    (
        any::<(u8, u16, u32, u64, u128)>(),
        any::<(i8, i16, i32, i64, i128)>(),
        floats,
        any::<(char, Vec<u8>, [u8; 5])>(),
    )
        .prop_map(|(unsigned, signed, floats, (letter, bytes, array))| Numbers {
            unsigned,
            signed,
            floats,
            letter,
            bytes,
            array,
            mixed: (array[0], array[1], letter.to_string()),
        })
}

fn place() -> impl Strategy<Value = Place> {
    any::<(String, IpAddr, Option<Option<u16>>)>()
        .prop_map(|(name, ip, port)| Place { name, address: Address { ip, port } })
}

fn target() -> impl Strategy<Value = Target> {
    prop_oneof![
        any::<IpAddr>().prop_map(Target::Ip),
        any::<(IpAddr, u16)>().prop_map(|socket| Target::Socket(socket.into())),
        any::<(u32, u32, Option<Option<u8>>)>().prop_map(|(secs, nanos, nested)| Target::At {
            time: SystemTime::UNIX_EPOCH + Duration::new(secs.into(), nanos % 1_000_000_000),
            nested,
        }),
        "[a-z]{1,9}".prop_map(Target::Name),
    ]
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        any::<(IpAddr, u64, Option<Option<u8>>)>().prop_map(|(ip, nanos, nested)| Event::Joined {
            ip,
            after: Duration::from_nanos(nanos),
            nested
        }),
        place().prop_map(Event::Moved),
        Just(Event::Left),
    ]
}

fn everything() -> impl Strategy<Value = Everything> {
    let adjacent = prop_oneof![
        "[a-z/]{0,9}".prop_map(|path| Adjacent::Path(path.into())),
        any::<(u128, IpAddr)>().prop_map(|(number, ip)| Adjacent::Two(number, ip)),
        any::<Option<()>>().prop_map(Adjacent::Nothing),
    ];
    let external = prop_oneof![
        Just(External::Unit),
        any::<Option<Option<i64>>>().prop_map(External::One),
        any::<(String, (IpAddr, u16))>().prop_map(|(text, socket)| External::Two(text, socket.into())),
        place().prop_map(|place| External::Named { place }),
    ];
    let enums = (vec(target(), 0..4), vec(event(), 0..4), vec(adjacent, 0..4), vec(external, 0..4));
    let maps = (
        btree_map(any::<i64>(), place(), 0..3),
        btree_map(any::<(bool, char)>(), any::<Option<Option<u8>>>(), 0..3),
    );
    (options(), numbers(), enums, maps).prop_map(
        |(options, numbers, (targets, events, adjacent, external), (by_number, by_pair))| Everything {
            options,
            numbers,
            targets,
            events,
            adjacent,
            external,
            by_number,
            by_pair,
        },
    )
}

/// Starts a serving node and a calling node.
async fn two_nodes(mesh: &TestMesh) -> [Node; 2] {
    mesh.host_and_guest(|host| host.serve(MirrorServer::new(|| MirrorService))).await
}

#[tokio::test(start_paused = true)]
async fn values_arrive_unchanged_locally_and_remotely() {
    let mesh = TestMesh::new();
    let nodes = two_nodes(&mesh).await;
    let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &[3; 32]);
    let mut runner = TestRunner::new_with_rng(Config::default(), rng);
    for _ in 0..100 {
        let value = everything().new_tree(&mut runner).unwrap().current();
        let sent = format!("{value:?}");
        for node in &nodes {
            let mirror = node.client::<MirrorClient>();
            assert_eq!(mirror.told(value.clone()).await.unwrap(), sent, "as an argument, by {}", node.name());
            assert_eq!(format!("{:?}", mirror.same(value.clone()).await.unwrap()), sent, "as a response");
            let Err(CallError::Service(error)) = mirror.fail(value.clone()).await else {
                panic!("no error came back")
            };
            assert_eq!(format!("{error:?}"), sent, "as an error");
            let mut items = mirror.each(Receiver::of([value.clone()])).await.unwrap();
            assert_eq!(format!("{:?}", items.recv().await.unwrap().unwrap()), sent, "as an item");
        }
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn an_undecodable_value_is_rejected_before_it_is_sent() {
    let mesh = TestMesh::new();
    let nodes = two_nodes(&mesh).await;
    let mirror = nodes[1].client::<MirrorClient>();
    assert_eq!(mirror.number(u128::MAX).await.unwrap(), u128::MAX);
    let refused = mirror.owned(Owned { owner: Owner { id: 5 } }).await.unwrap_err();
    assert_eq!((refused.outcome(), refused.reason()), (Outcome::NotSent, Reason::BadArguments), "{refused}");
    assert!(refused.detail().contains("Owned`"), "{refused}");
    let failed: Failure = mirror.owner().await.unwrap_err();
    assert!(failed.detail().contains("Owned`"), "the service rejects its own response: {failed}");
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_byte_vector_of_three_mebibytes_fits_into_a_message() {
    let mesh = TestMesh::new();
    let nodes = two_nodes(&mesh).await;
    assert_eq!(nodes[1].client::<MirrorClient>().size(vec![200; 3 << 20]).await.unwrap(), 3 << 20);
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_call_by_name_keeps_all_digits_and_accepts_either_spelling_of_the_method() {
    let mesh = TestMesh::new();
    let nodes = two_nodes(&mesh).await;
    for node in &nodes {
        for (method, digits) in [
            ("number", "340282366920938463463374607431768211455"),
            ("Number", "18446744073709551616"),
            ("Float", "0.9215686321258545"),
        ] {
            let arguments = format!("{{\"value\":{digits}}}").parse().unwrap();
            let response = node.call_text("tests.Mirror", method, &arguments, secs(5)).await.unwrap();
            assert_eq!(response.as_str(), digits);
        }
        let response =
            node.call_json("tests.Mirror", "Float", &json!({"value": 0.9215686321258545}), secs(5)).await;
        assert_eq!(response.unwrap(), json!(0.9215686321258545));
        let refused =
            node.call_json("tests.Mirror", "each", &json!({}), secs(5)).await.unwrap_err().to_string();
        assert!(refused.contains("`each` is a streaming method"), "{refused}");
    }
    TestMesh::shut_down(nodes).await;
}
