//! The NATS listener, tested over a raw socket. The scripts in the repository's top-level `tests/e2e/messages`
//! test it with the public clients.

use futures_util::FutureExt as _;
use qmesh::{Rules, prelude::*};
use qmesh_services::{nats::NatsListener, outside::Callers, topics::Topics};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
};

// `Scene` is the test fixture: an in-memory mesh on which a test starts nodes.
use crate::scene::Scene;

#[qmesh::service(name = "test.Traced")]
trait Traced {
    async fn trace(&self, cx: &Context) -> String;
    async fn find(&self, filter: Filter) -> String;
    async fn list(&self, page: Page) -> String;
}

#[derive(Serialize, Deserialize, qmesh::Describe)]
struct Filter {
    owner_id: Option<String>,
}

#[derive(Serialize, Deserialize, qmesh::Describe)]
struct Page {
    #[serde(flatten)]
    filter: Filter,
}

struct Tracer;

impl Traced for Tracer {
    async fn trace(&self, cx: &Context) -> String {
        cx.trace_id().unwrap_or_default()
    }

    async fn find(&self, filter: Filter) -> String {
        filter.owner_id.unwrap_or_default()
    }

    async fn list(&self, page: Page) -> String {
        page.filter.owner_id.unwrap_or_default()
    }
}

#[tokio::test]
async fn a_request_continues_the_trace_of_its_header() {
    let (scene, topics) = (Scene::new(), Topics::new());
    let node = scene.builder("ada").serve(topics.server()).serve(TracedServer::new(|| Tracer));
    let node = node.start().await.unwrap();
    // `without_proof` admits clients that have neither a certificate nor a token, under this name.
    let listener = NatsListener::new(Callers::new().without_proof("anonymous").unwrap());
    let port = listener.listen(&node, &topics, "127.0.0.1:0".parse().unwrap()).await.unwrap();
    let mut client = BufReader::new(TcpStream::connect(port.address()).await.unwrap());
    client.write_all(b"CONNECT {\"verbose\":false}\r\nSUB answers 1\r\n").await.unwrap();
    let id = "0af7651916cd43dd8448eb211c80319c";
    for (name, continues) in [("traceparent", true), ("Traceparent", true), ("other", false)] {
        let headers = format!("NATS/1.0\r\n{name}: 00-{id}-b7ad6b7169203331-01\r\n\r\n");
        let request = format!("HPUB test.Traced.trace answers {0} {0}\r\n{headers}\r\n", headers.len());
        client.write_all(request.as_bytes()).await.unwrap();
        let mut line = String::new();
        while !line.starts_with('"') {
            line.clear();
            assert!(client.read_line(&mut line).await.unwrap() > 0);
        }
        assert_eq!(line.contains(id), continues, "{name}: {line}");
    }
}

async fn status(name: &str, method: &str, rules: Option<Rules>) -> u16 {
    request(name, method, "", rules).await.0
}

/// Starts a listener with `rules`, requests `test.Traced.METHOD` from it as the client `name`, and returns
/// the status code with the line that has the value or the error.
async fn request(name: &str, method: &str, payload: &str, rules: Option<Rules>) -> (u16, String) {
    let (scene, topics) = (Scene::new(), Topics::new());
    let node = scene.builder("ada").serve(topics.server()).serve(TracedServer::new(|| Tracer));
    let node = node.start().await.unwrap();
    let listener = NatsListener::new(Callers::new().without_proof(name).unwrap());
    let listener = rules.into_iter().fold(listener, NatsListener::authorize_by);
    let port = listener.listen(&node, &topics, "127.0.0.1:0".parse().unwrap()).await.unwrap();
    let mut client = BufReader::new(TcpStream::connect(port.address()).await.unwrap());
    let request = format!(
        "CONNECT {{\"headers\":true}}\r\nSUB answers 1\r\n\
         PUB test.Traced.{method} answers {}\r\n{payload}\r\n",
        payload.len()
    );
    client.write_all(request.as_bytes()).await.unwrap();
    loop {
        let mut line = String::new();
        assert!(client.read_line(&mut line).await.unwrap() > 0);
        assert!(!line.starts_with("-ERR"), "{line}");
        if line.starts_with('"') {
            return (200, line);
        }
        if let Some(code) = line.strip_prefix("Nats-Service-Error-Code:") {
            let mut error = String::new();
            client.read_line(&mut error).await.unwrap();
            return (code.trim().parse().unwrap(), error);
        }
    }
}

#[tokio::test]
async fn a_misspelled_inner_key_is_rejected() {
    let find = async |payload| request("billing", "find", payload, None).await;
    assert_eq!(find(r#"{"filter":{"owner_id":"ann","newer":1}}"#).await, (200, "\"ann\"\r\n".to_owned()));
    let (code, error) = find(r#"{"filter":{"ownerID":"ann"}}"#).await;
    assert!(
        code == 400 && error.contains("filter.ownerID: unknown field; the fields are: owner_id"),
        "{error}"
    );
    let (code, error) = request("billing", "list", r#"{"page":{"ownerID":"ann"}}"#, None).await;
    assert!(
        code == 400 && error.contains("page.ownerID: unknown field; the fields are: owner_id"),
        "{error}"
    );
}

#[tokio::test]
async fn the_rules_of_the_listener_restrict_requests() {
    let allow = |calls| Some(Rules::new().allow(["client/billing"], [calls]).unwrap());
    assert_eq!(status("billing", "trace", None).await, 200);
    assert_eq!(status("billing", "trace", allow("test.Traced/*")).await, 200);
    assert_eq!(status("billing", "trace", allow("shop.Cart/*")).await, 403);
    assert_eq!(status("anonymous", "trace", allow("test.Traced/*")).await, 403);
    assert_eq!(status("billing", "trace", Some(Rules::new())).await, 403);
}

#[tokio::test]
async fn rules_apply_however_a_request_spells_the_method() {
    let allow = |calls| Rules::new().allow(["*"], [calls]).unwrap();
    assert_eq!(status("billing", "Trace", Some(allow("test.Traced/trace"))).await, 200);
    assert_eq!(status("billing", "Trace", allow("*").deny(["*"], ["*/trace"]).ok()).await, 403);
}

#[tokio::test(start_paused = true)]
async fn the_port_opens_only_after_topics_have_started() {
    let scene = Scene::new();
    let (node, topics) = scene.topics("ada").await;
    let listener = NatsListener::new(Callers::new());
    let _port = listener.listen(&node, &topics, "127.0.0.1:0".parse().unwrap()).await.unwrap();
    assert!(matches!(topics.subscribe("a").now_or_never(), Some(Ok(_))));
}

#[tokio::test]
async fn a_client_survives_a_subscription_that_is_not_utf_8_and_learns_which_service_sends_mail() {
    let (scene, topics) = (Scene::new(), Topics::new());
    let _post = scene.instance("post", |_| {}).await;
    let node = scene.builder("ada").serve(topics.server()).start().await.unwrap();
    node.describe("mailbox.Mailbox").await.unwrap();
    let listener = NatsListener::new(Callers::new().without_proof("billing").unwrap());
    let port = listener.listen(&node, &topics, "127.0.0.1:0".parse().unwrap()).await.unwrap();
    let mut client = BufReader::new(TcpStream::connect(port.address()).await.unwrap());
    let commands = b"CONNECT {\"headers\":true}\r\nSUB caf\xe9 1\r\nUNSUB \xe9\r\nSUB answers 2\r\n\
                     PUB mailbox.Mailbox.purge answers 15\r\n{\"mailbox\":\"a\"}\r\n";
    client.write_all(commands).await.unwrap();
    let mut lines = String::new();
    while !lines.contains("Nats-Service-Error:") {
        assert!(client.read_line(&mut lines).await.unwrap() > 0, "{lines}");
    }
    assert!(lines.contains("has to be UTF-8") && lines.contains("mailbox.Messages.send"), "{lines}");
}
