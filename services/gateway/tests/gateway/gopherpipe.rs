//! The GopherPipe port, tested with bytes from real clients. `tests/e2e/gateway/go` checks the values with Go
//! itself.

mod client;
mod limits;

use qmesh::{NodeBuilder, Rules};
use qmesh_gateway::{Callers, Gateway};

use self::client::{CLOSE, DATA, ERROR, HEARTBEAT, Harness, call, call_as, frame, text};
use crate::{
    fixture::{eventually, open_gateway},
    probe::Signals,
};

/// `true` as gob.
const TRUE: &[u8] = &[3, 2, 0, 1];

#[qmesh::service(name = "chat.Chat")]
trait Chat {
    async fn login(&self, user: String) -> bool;
    /// Returns a string whose length is the number in `length`.
    async fn long_text(&self, length: String) -> String;
}

#[qmesh::service(name = "other.ChatService")]
trait SimilarChat {
    async fn login(&self, user: String) -> bool;
}

struct Lobby;

impl Chat for Lobby {
    async fn login(&self, user: String) -> bool {
        user == "alice"
    }

    async fn long_text(&self, length: String) -> String {
        "x".repeat(length.parse().unwrap())
    }
}

impl SimilarChat for Lobby {
    async fn login(&self, _user: String) -> bool {
        false
    }
}

fn with_chat(node: NodeBuilder) -> NodeBuilder {
    node.serve(ChatServer::new(|| Lobby))
}

fn with_similar_chats(node: NodeBuilder) -> NodeBuilder {
    with_chat(node).serve(SimilarChatServer::new(|| Lobby))
}

fn login(id: u8) -> Vec<u8> {
    call("ChatService", "Login", id, &text("alice"))
}

fn login_response(id: u8) -> Vec<u8> {
    call("ChatService", "Login", id, TRUE)
}

/// Identifies callers without credentials as `client/gopher`.
fn gopher() -> Callers {
    Callers::new().without_proof("gopher").unwrap()
}

#[tokio::test]
async fn the_request_of_the_real_client_gets_the_response_of_the_real_server() {
    let real = "010000007d55ff8503010108456e76656c6f706501ff86000105010752504354797065010600010b536572766963654e616d\
                65010c00010a4d6574686f644e616d65010c00010643616c6c49440106000104426f6479010a00000026ff860101010b4368\
                61745365727669636501054c6f67696e01010109080c0005616c69636500";
    assert_eq!(data_encoding::HEXLOWER.encode(&login(1)), real);
    let harness = Harness::start(open_gateway(), with_chat).await;
    let mut client = harness.connect().await;
    for byte in login(1) {
        client.send(&[byte]).await;
    }
    let response = client.frame().await;
    assert!(
        response.ends_with(b"\x01\x04\x03\x02\0\x01\0") && response == login_response(1),
        "{response:x?}"
    );
}

#[tokio::test]
async fn responses_keep_their_order_and_an_error_fails_only_its_call() {
    // `Signals` serves the `Probe` service, and lets the test observe and release its `Wait` calls.
    let signals = Signals::new();
    let harness = Harness::start(open_gateway(), |node| with_chat(signals.serve()(node))).await;
    let mut client = harness.connect().await;
    let ignored_frames =
        [frame(HEARTBEAT, b""), frame(ERROR, b"oh"), frame(5, b"name"), frame(6, b"name")].concat();
    let refused = [
        (frame(DATA, b"abc"), "not sent: the frame has no envelope: the gob ends too early"),
        (frame(DATA, b""), "not sent: the frame has no envelope: the gob ends too early"),
        (frame(DATA, &text("alice")), "not sent: the frame has no envelope: it is not a struct"),
        (call_as(3, "ChatService", "Login", 2, &text("alice")), "not sent: this port serves unary calls"),
        (call("ChatService", "Login", 3, TRUE), "not sent: user: expected String, found a bool"),
        (call("ChatService", "Logout", 4, TRUE), "not sent: chat.Chat has no method Logout"),
        (call("Probe", "Relay", 5, b""), "not sent: tests.Probe/relay has a stream"),
        (call("Probe", "Panic", 6, b""), "the handler panicked"),
    ];
    client.send(&[call("Probe", "Wait", 1, b""), ignored_frames].concat()).await;
    for (bytes, _) in &refused {
        client.send(bytes).await;
    }
    client.send(&[login(7), frame(CLOSE, b""), login(8)].concat()).await;
    signals.begun().await;
    signals.allow();
    assert_eq!(client.frame().await, call("Probe", "Wait", 1, TRUE));
    for (_, message) in refused {
        client.expect_error(message).await;
    }
    assert_eq!(client.frame().await, login_response(7));
    assert_eq!(client.rest().await, frame(CLOSE, b""));
}

#[tokio::test]
async fn a_short_name_must_match_exactly_one_allowed_service() {
    let harness = Harness::start(open_gateway(), with_similar_chats).await;
    let mut client = harness.connect().await;
    client.send(&login(1)).await;
    client.expect_error("ChatService can mean chat.Chat or other.ChatService; write the whole name").await;
    for service in ["Chat", "chat.Chat"] {
        client.send(&call(service, "login", 2, &text("alice"))).await;
        assert_eq!(client.frame().await, call(service, "login", 2, TRUE));
    }

    let rules = Rules::new().allow(["client/gopher"], ["chat.Chat/login"]).unwrap();
    let with_rules = harness.open_second_gateway(Gateway::new(gopher()).authorize_by(rules)).await;
    let mut client = client::connect(&with_rules).await;
    client.send(&login(1)).await;
    assert_eq!(client.frame().await, login_response(1));
    // A hidden service is indistinguishable from a missing one.
    for (service, method) in [("other.ChatService", "Login"), ("Nobody", "Login"), ("Chat", "LongText")] {
        client.send(&call(service, method, 2, &text("1"))).await;
        client
            .expect_error(&format!("not sent: no rule of the gateway lets client/gopher call {service}/"))
            .await;
    }
}

#[tokio::test]
async fn a_call_needs_authentication_and_a_rule() {
    let everything = Rules::new().allow(["*"], ["*"]).unwrap();
    let harness = Harness::start(Gateway::new(Callers::new()).authorize_by(everything), with_chat).await;
    let mut client = harness.connect().await;
    client.send(&login(1)).await;
    client.expect_error("not sent: the caller is unauthenticated").await;
    assert_eq!(client.rest().await, b"");
    assert_eq!(harness.metric("requests_refused_total", ""), 1);

    let without_rules = harness.open_second_gateway(Gateway::new(gopher())).await;
    let mut client = client::connect(&without_rules).await;
    client.send(&call("chat.Chat", "Login", 1, &text("alice"))).await;
    client.expect_error("not sent: no rule of the gateway lets client/gopher call chat.Chat/login").await;
}

#[tokio::test]
async fn a_disconnect_cancels_the_call() {
    let signals = Signals::new();
    let harness = Harness::start(open_gateway(), signals.serve()).await;
    for queued_calls in [0, 3] {
        let mut client = harness.connect().await;
        client.send(&call("Probe", "Wait", 1, b"").repeat(1 + queued_calls)).await;
        signals.begun().await;
        drop(client);
        // Check the status code, because the node's call timeout would also end the call.
        let cancelled =
            async || harness.metric("calls_ended_total", "CANCELLED") == 1 + u64::from(queued_calls > 0);
        eventually("the call is cancelled", cancelled).await;
        signals.dropped().await;
    }
}

#[tokio::test]
async fn a_drain_finishes_the_running_call_and_starts_no_new_call() {
    let signals = Signals::new();
    let harness = Harness::start(open_gateway(), |node| with_chat(signals.serve()(node))).await;
    let (mut idle, mut busy) = (harness.connect().await, harness.connect().await);
    idle.send(&login(1)).await;
    assert_eq!(idle.frame().await, login_response(1));
    busy.send(&[call("Probe", "Wait", 1, b""), login(2)].concat()).await;
    signals.begun().await;
    let callers = async {
        assert_eq!(idle.rest().await, frame(CLOSE, b""));
        signals.allow();
        assert_eq!(busy.rest().await, [call("Probe", "Wait", 1, TRUE), frame(CLOSE, b"")].concat());
    };
    tokio::join!(Box::pin(harness.node.shutdown()), callers);
}
