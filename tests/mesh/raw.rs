//! Calls with raw bytes, and services without a Rust contract. Each test calls from the serving node and from
//! another node.

use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering::Relaxed},
};

use bytes::Bytes;
use qmesh::{
    CallError, Caller, Code, Codec, Context, ErrorCode, Failure, Node, NodeRef, Outcome, Reason, Receiver,
    Rules, Server, ServiceClient, Status,
    description::Description,
    raw::{
        AnswerMetadata, OwnError, RawAnswer, RawBody, RawCall, RawClient, RawContract, RawError, RawRequest,
        RawServer, RawServerError, RawService,
    },
    server::{AnswerMetadataError, Decision},
    stream,
};
use qmesh_tests::{TestMesh, millis, secs};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
const ODD_TEXT: &str = "\tno\r\nway ☺\n";

#[derive(Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[error("{0} is sold out")]
struct SoldOut(String);

impl ErrorCode for SoldOut {
    fn code(&self) -> Code {
        Code::NotFound
    }
}

/// An error without `Display` and without a code.
#[derive(Debug, Serialize, Deserialize)]
struct OpaqueError {
    left: u8,
}

#[qmesh::service(name = "tests.Shop")]
trait Shop {
    /// Returns the external caller, the key, the metadata `tenant`, and the trace id.
    async fn about(&self, cx: &Context) -> [String; 4];
    async fn buy(&mut self, cx: &Context, item: String) -> Result<u32, SoldOut>;
    async fn mute(&self) -> Result<(), OpaqueError>;
    async fn refuse(&self, message: String) -> Result<Receiver<u8>, Status>;
    #[oneway]
    async fn reset(&mut self);
    async fn sum(&self, numbers: Receiver<u64>) -> u64;
    /// Echoes the strings. An empty string aborts the stream with a status.
    async fn echo(&self, cx: &Context, texts: Receiver<String>) -> Receiver<String>;
    /// Adds headers of `bytes` bytes. Returns how many fit, and whether invalid ones are rejected.
    async fn crowd(&self, cx: &Context, bytes: usize) -> (usize, bool);
    async fn hang(&self);
}

#[derive(Default)]
struct ShopService(u32);

impl Shop for ShopService {
    async fn about(&self, cx: &Context) -> [String; 4] {
        let caller = cx.on_behalf_of().unwrap_or_else(|| cx.caller()).to_string();
        let tenant = cx.metadata().get("tenant").unwrap_or_default().to_owned();
        [caller, cx.key().to_owned(), tenant, cx.trace_id().unwrap_or_default()]
    }

    async fn buy(&mut self, cx: &Context, item: String) -> Result<u32, SoldOut> {
        cx.add_header("shelf", "7").unwrap();
        cx.add_trailer("cost-bin", "AQI").unwrap();
        self.0 += 1;
        if item == "fig" { Err(SoldOut(item)) } else { Ok(self.0) }
    }

    async fn mute(&self) -> Result<(), OpaqueError> {
        Err(OpaqueError { left: 3 })
    }

    async fn refuse(&self, message: String) -> Result<Receiver<u8>, Status> {
        Err(Status::new(Code::OutOfRange, message))
    }

    async fn reset(&mut self) {
        self.0 = 0;
    }

    async fn sum(&self, numbers: Receiver<u64>) -> u64 {
        numbers.collect().await.unwrap_or_default().iter().sum()
    }

    async fn echo(&self, cx: &Context, mut texts: Receiver<String>) -> Receiver<String> {
        cx.add_header("shelf", "7").unwrap();
        cx.add_trailer("cost-bin", "AQI").unwrap();
        let (sender, echoes) = stream(1);
        cx.spawn(async move {
            while let Ok(Some(text)) = texts.recv().await {
                if text.is_empty() {
                    return sender.fail(Status::new(Code::DataLoss, ODD_TEXT).into());
                }
                drop(sender.send(text).await);
            }
            sender.finish();
        });
        echoes
    }

    async fn crowd(&self, cx: &Context, bytes: usize) -> (usize, bool) {
        let refuses = matches!(cx.add_header("Upper", "x"), Err(AnswerMetadataError::Key(_)))
            && matches!(cx.add_trailer("split", "a\r\nb: c"), Err(AnswerMetadataError::Value(_)));
        ((0..1000).take_while(|_| cx.add_header("k", "v".repeat(bytes)).is_ok()).count(), refuses)
    }

    async fn hang(&self) {
        std::future::pending().await
    }
}

/// Creates a raw client that calls on behalf of the external client `ada`.
fn client(node: &Node, service: &str, codec: Codec) -> RawClient {
    NodeRef::from(node).raw(service, codec, &Caller::outside("ada").unwrap())
}

fn request(method: &str, arguments: impl Into<Bytes>) -> RawRequest {
    RawRequest { method: method.into(), arguments: arguments.into(), ..RawRequest::default() }
}

fn with_streams(method: &str, upload: Receiver<Bytes>) -> RawRequest {
    RawRequest { upload: Some(upload), download: true, ..request(method, "{}") }
}

fn expected_metadata() -> AnswerMetadata {
    let one = |key: &str, value: &str| vec![(key.to_owned(), value.to_owned())];
    AnswerMetadata { headers: one("shelf", "7"), trailers: one("cost-bin", "AQI") }
}

#[track_caller]
fn value(response: Result<RawAnswer, RawError>) -> Bytes {
    let RawBody::Value(value) = response.unwrap().body else { panic!("expected a value, not a stream") };
    value
}

#[track_caller]
fn items(response: RawAnswer) -> Receiver<Bytes> {
    let RawBody::Items(items) = response.body else { panic!("expected a stream, not a value") };
    items
}

/// Extracts the error that the method returned (`OwnError`). Panics on any other result.
#[track_caller]
fn service_error(response: Result<RawAnswer, RawError>) -> OwnError {
    let Err(RawError::Service(error)) = response else { panic!("{response:?}") };
    error
}

#[track_caller]
fn outcome_and_reason(response: Result<RawAnswer, RawError>) -> (Outcome, Reason) {
    let Err(RawError::Failed(failure)) = response else { panic!("{response:?}") };
    (failure.outcome(), failure.reason())
}

async fn shops(mesh: &TestMesh) -> [Node; 2] {
    // `host_and_guest` starts the serving node `node-0` and the calling node `guest`.
    mesh.host_and_guest(|host| host.serve(ShopServer::new(ShopService::default))).await
}

#[tokio::test(start_paused = true)]
async fn a_call_has_its_caller_key_metadata_trace_and_timeout() {
    let mesh = TestMesh::new();
    let nodes = shops(&mesh).await;
    for node in &nodes {
        let shop = client(node, "tests.Shop", Codec::Json);
        let about = RawRequest {
            key: Some("cart-1".to_owned()),
            metadata: vec![("tenant".to_owned(), "blue".to_owned())],
            traceparent: Some(format!("00-{TRACE}-b7ad6b7169203331-01")),
            ..request("About", "{}")
        };
        assert_eq!(value(shop.call(about).await), format!(r#"["client/ada","cart-1","blue","{TRACE}"]"#));
        let began = Instant::now();
        let late = shop.call(RawRequest { timeout: Some(millis(300)), ..request("hang", "{}") }).await;
        assert_eq!(outcome_and_reason(late), (Outcome::Unknown, Reason::DeadlineExceeded));
        assert!(began.elapsed() < millis(400));
        assert_eq!(
            outcome_and_reason(shop.call(request("buy", "{")).await),
            (Outcome::NotExecuted, Reason::BadArguments)
        );
        assert_eq!(
            outcome_and_reason(shop.call(request("steal", "{}")).await),
            (Outcome::NotExecuted, Reason::UnknownMethod)
        );
        assert_eq!(
            outcome_and_reason(shop.call(request("sum", "{}")).await),
            (Outcome::NotSent, Reason::BadArguments)
        );
        let no_stream = RawRequest { download: true, ..request("about", "{}") };
        assert_eq!(outcome_and_reason(shop.call(no_stream).await), (Outcome::NotSent, Reason::BadArguments));
        value(shop.call(request("buy", r#"{"item":"pear"}"#)).await);
        assert_eq!(value(shop.call(request("reset", "{}")).await), "null");
        sleep(millis(100)).await;
        let in_msgpack = request("buy", Codec::MessagePack.encode(&("pear",)).unwrap());
        assert_eq!(value(client(node, "tests.Shop", Codec::MessagePack).call(in_msgpack).await), [1][..]);
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn calls_share_one_channel() {
    let mesh = TestMesh::new();
    let nodes = shops(&mesh).await;
    let shop = client(&nodes[1], "tests.Shop", Codec::Json);
    let channels = || {
        let paths = nodes[0].tree().into_iter().map(|actor| actor.path);
        paths.filter(|path| path.contains("/channel/")).collect::<Vec<_>>()
    };
    value(shop.call(request("about", "{}")).await);
    let before = channels();
    assert!(!before.is_empty());
    for key in 0..50 {
        value(
            shop.clone().call(RawRequest { key: Some(format!("key-{key}")), ..request("about", "{}") }).await,
        );
    }
    assert_eq!(channels(), before);
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn service_errors_carry_text_and_code_and_responses_carry_metadata() {
    let mesh = TestMesh::new();
    let plain = |host: qmesh::NodeBuilder| host.serve(ShopServer::new(ShopService::default));
    let layered = ShopServer::new(ShopService::default)
        .named("tests.Layered")
        .layer(tower::layer::util::Identity::new());
    let nodes = mesh.host_and_guest(|host| plain(host).serve(layered)).await;
    for (node, service) in nodes.iter().flat_map(|node| [(node, "tests.Shop"), (node, "tests.Layered")]) {
        let shop = client(node, service, Codec::Json);
        assert_eq!(
            shop.call(request("buy", r#"{"item":"pear"}"#)).await.unwrap().metadata,
            expected_metadata()
        );
        let (text, code) = ("fig is sold out".to_owned(), Some(Code::NotFound));
        let expected = OwnError { value: r#""fig""#.into(), text, code, metadata: expected_metadata() };
        assert_eq!(service_error(shop.call(request("buy", r#"{"item":"fig"}"#)).await), expected);
        assert_eq!(shop.call(request("about", "{}")).await.unwrap().metadata, AnswerMetadata::default());
        for (codec, no_arguments) in [(Codec::Json, &b"{}"[..]), (Codec::MessagePack, b"\x90")] {
            let mute = service_error(client(node, service, codec).call(request("mute", no_arguments)).await);
            assert_eq!((mute.text.as_str(), mute.code), (r#"{"left":3}"#, None));
        }
        let refuse = |message: &str| {
            let arguments = serde_json::json!({ "message": message }).to_string();
            shop.call(RawRequest { download: true, ..request("refuse", arguments) })
        };
        let refused = service_error(refuse(ODD_TEXT).await);
        assert_eq!((refused.text.as_str(), refused.code), (ODD_TEXT, Some(Code::OutOfRange)));
        let long = service_error(refuse(&"ä".repeat(5000)).await);
        assert!(
            (2040..=2048).contains(&long.text.len()) && long.text.ends_with('…') && long.value.len() > 10_000
        );
        for (bytes, fit) in [(1, 64), (1023, 8), (9000, 0)] {
            let response = shop.call(request("crowd", format!(r#"{{"bytes":{bytes}}}"#))).await.unwrap();
            assert_eq!(response.metadata.headers.len(), fit);
            assert_eq!(value(Ok(response)), format!("[{fit},true]"));
        }
        let typed = node.client_named::<ShopClient>(service).buy("fig").await;
        assert_eq!(typed, Err(CallError::Service(SoldOut("fig".to_owned()))));
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn streams_carry_bytes_and_end_with_a_code() {
    let mesh = TestMesh::new();
    let nodes = shops(&mesh).await;
    for node in &nodes {
        let shop = client(node, "tests.Shop", Codec::Json);
        let numbers = Receiver::of((1..=10_000).map(|number: u32| number.to_string().into()));
        assert_eq!(
            value(shop.call(RawRequest { upload: Some(numbers), ..request("sum", "{}") }).await),
            "50005000"
        );
        let texts = [1, 200_000, 3].map(|length| Bytes::from(format!("{:?}", "x".repeat(length))));
        let response = shop.call(with_streams("echo", Receiver::of(texts.clone()))).await.unwrap();
        assert_eq!(response.metadata, expected_metadata());
        assert_eq!(items(response).collect().await.unwrap(), texts);

        let texts = Receiver::of([r#""a""#.into(), r#""""#.into()]);
        let mut echoes = items(shop.call(with_streams("echo", texts)).await.unwrap());
        assert_eq!(echoes.recv().await.unwrap().unwrap(), r#""a""#);
        let typed = node.client::<ShopClient>().echo(Receiver::of([String::new()])).await.unwrap();
        for end in [echoes.recv().await.unwrap_err(), typed.collect().await.unwrap_err()] {
            assert_eq!(
                (end.code(), end.detail(), end.outcome()),
                (Some(Code::DataLoss), ODD_TEXT, Outcome::Unknown)
            );
            assert_eq!(end.to_string(), "outcome unknown: DATA_LOSS:  no  way ☺ ");
        }
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn policies_apply_to_an_external_caller_and_to_its_open_streams() {
    let mesh = TestMesh::new();
    let nodes = shops(&mesh).await;
    for node in &nodes {
        nodes[0].authorize_by(Rules::new().allow(["*"], ["*"]).unwrap());
        let shop = client(node, "tests.Shop", Codec::Json);
        let (sender, texts) = stream(1);
        let mut echoes = items(shop.call(with_streams("echo", texts)).await.unwrap());
        sender.send(r#""a""#.into()).await.unwrap();
        assert!(echoes.recv().await.unwrap().is_some());
        nodes[0].authorize_by(Rules::new().allow(["node/*"], ["*"]).unwrap());
        assert_eq!(timeout(secs(1), echoes.recv()).await.unwrap().unwrap_err().reason(), Reason::Refused);
        for refused in [request("about", "{}"), with_streams("echo", Receiver::of([]))] {
            assert_eq!(outcome_and_reason(shop.call(refused).await), (Outcome::NotExecuted, Reason::Refused));
        }
        node.client::<ShopClient>().about().await.unwrap();
    }
    TestMesh::shut_down(nodes).await;
}

/// Serves the contract `Shop` without its types.
#[derive(Clone, Default)]
struct RawShop {
    resets: Arc<AtomicU32>,
}

impl RawService for RawShop {
    async fn call(&self, cx: &Context, call: RawCall) -> Result<RawAnswer, RawError> {
        let codec = call.codec;
        let body = match Description::of::<ShopContract>().methods[call.method].name.as_str() {
            "about" => {
                let about = [cx.key(), "", "", call.traceparent.as_deref().unwrap_or_default()];
                RawBody::Value(codec.encode(&about).unwrap().into())
            }
            "buy" => {
                let value = codec.encode(&SoldOut("all".to_owned())).unwrap().into();
                return Err(OwnError {
                    value,
                    text: "gone".to_owned(),
                    code: Some(Code::NotFound),
                    metadata: expected_metadata(),
                }
                .into());
            }
            "mute" => {
                return Err(Failure::new(Outcome::NotSent, Reason::BadArguments, "nothing has run").into());
            }
            "reset" => {
                self.resets.fetch_add(1, Relaxed);
                RawBody::Value(Bytes::new())
            }
            "sum" => {
                RawBody::Value(codec.encode(&call.upload.unwrap().collect().await?.len()).unwrap().into())
            }
            "echo" => RawBody::Items(call.upload.unwrap()),
            // A wrong response: the method should return a stream.
            "refuse" => RawBody::Value(Bytes::new()),
            "crowd" => panic!("{}", qmesh_tests::EXPECTED_PANIC),
            _ => std::future::pending().await,
        };
        Ok(body.into())
    }
}

fn raw_shop(description: Description, shop: RawShop) -> Result<Server<RawContract, RawShop>, RawServerError> {
    RawServer::new(description, &[Codec::Exact, Codec::Json], move || shop.clone())
}

#[tokio::test(start_paused = true)]
async fn typed_clients_call_a_service_without_a_contract() {
    let (mesh, state) = (TestMesh::new(), RawShop::default());
    let server = raw_shop(Description::of::<ShopContract>(), state.clone()).unwrap();
    let nodes = mesh.host_and_guest(|host| host.serve(server)).await;
    for node in &nodes {
        assert_eq!(node.describe("tests.Shop").await.unwrap(), Description::of::<ShopContract>());
        let shop = node.client::<ShopClient>();
        for shop in [shop.clone(), shop.pinned()] {
            assert_eq!(shop.buy("pear").await, Err(CallError::Service(SoldOut("all".to_owned()))));
            assert_eq!(shop.sum(Receiver::of(0..7)).await, Ok(7));
            let echoes = shop.echo(Receiver::of(["a".to_owned()])).await.unwrap();
            assert_eq!(echoes.collect().await.unwrap(), ["a"]);
            shop.reset().await.unwrap();
        }
        let traceparent = format!("00-{TRACE}-b7ad6b7169203331-01");
        let [key, _, _, passed] = shop.by_key("cart-1").about().traceparent(&traceparent).await.unwrap();
        assert_eq!(key, "cart-1");
        assert!(passed.starts_with(&format!("00-{TRACE}-")) && passed.ends_with("-01"), "{passed}");
    }
    assert_eq!(state.resets.load(Relaxed), 4);
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_raw_service_reports_outcomes_and_changes_and_obeys_policies() {
    qmesh_tests::expect_panics();
    let mesh = TestMesh::new();
    let server = raw_shop(Description::of::<ShopContract>(), RawShop::default()).unwrap();
    let server = server.authorize(|caller, _, method| {
        if caller.name() == "ada" && method == "sum" { Decision::Deny } else { Decision::Allow }
    });
    let nodes = mesh.host_and_guest(|host| host.serve(server)).await;
    for node in &nodes {
        let shop = client(node, "tests.Shop", Codec::Json);
        let mut changes = node.changes("tests.Shop").await.unwrap();
        value(shop.call(request("about", "{}")).await);
        assert!(timeout(secs(1), changes.recv()).await.is_err(), "a read-only method reports no change");
        let gone = service_error(shop.call(request("buy", "{}")).await);
        assert_eq!(
            (gone.text.as_str(), gone.code, gone.metadata),
            ("gone", Some(Code::NotFound), expected_metadata())
        );
        assert_eq!(timeout(secs(1), changes.recv()).await, Ok(Ok(Some(()))));

        let upload = Some(Receiver::of([]));
        for (request, expected) in [
            (request("mute", "{}"), (Outcome::NotExecuted, Reason::BadArguments)),
            (RawRequest { upload, ..request("sum", "{}") }, (Outcome::NotExecuted, Reason::Refused)),
            (RawRequest { download: true, ..request("refuse", "{}") }, (Outcome::Unknown, Reason::BadReply)),
            (request("hang", "{}"), (Outcome::Unknown, Reason::DeadlineExceeded)),
            (request("crowd", "{}"), (Outcome::Unknown, Reason::Panicked)),
        ] {
            assert_eq!(outcome_and_reason(shop.call(request).await), expected);
        }
        value(shop.call(request("about", "{}")).await);
        let unknown_codec =
            client(node, "tests.Shop", Codec::MessagePack).call(request("about", &b"\x90"[..])).await;
        assert_eq!(outcome_and_reason(unknown_codec), (Outcome::NotExecuted, Reason::UnknownCodec));
    }
    TestMesh::shut_down(nodes).await;
}

#[test]
fn invalid_descriptions_are_rejected_and_equal_ones_are_stored_once() {
    let changed = |change: &dyn Fn(&mut Description)| {
        let mut description = Description::of::<ShopContract>();
        change(&mut description);
        raw_shop(description, RawShop::default()).map(drop)
    };
    assert!(matches!(changed(&|all| all.service = "two words".to_owned()), Err(RawServerError::Name(_))));
    assert_eq!(
        changed(&|all| all.methods.push(all.methods[0].clone())),
        Err(RawServerError::SameName("about".to_owned()))
    );
    assert_eq!(
        changed(&|all| all.methods = vec![all.methods[0].clone(); 257]),
        Err(RawServerError::TooManyMethods(257))
    );
    for signature in ["", "about", "about()", "other() -> u8", "about(a) -> u8", "about() one-way"] {
        let wrong = changed(&|all| all.methods[0].signature = signature.to_owned());
        assert_eq!(wrong, Err(RawServerError::Signature("about".to_owned())), "{signature}");
    }
    // The process stores each distinct description once, within a process-wide memory limit. Three distinct
    // signatures of 1 MiB fit within that limit, and leave capacity for the other tests.
    let large = |letter: &str| {
        changed(&|all| all.methods[0].signature = format!("about() -> {}", letter.repeat(1 << 20)))
    };
    assert_eq!(["A", "A", "A", "A", "A", "B", "C"].map(large), [const { Ok(()) }; 7]);
    assert_eq!(large("D"), Err(RawServerError::TooManyDescriptions));
}
