//! The browser WebSocket, tested with handwritten frames. `tests/e2e/gateway/js` uses the real client. The first
//! byte of a frame is its type, such as 6 (cancel), 10 (open), 11 (answer) or 12 (failed);
//! `docs/protocol/browser.md` lists all types.

use std::{sync::Arc, time::Duration};

use http::StatusCode;
use qmesh::{Rules, prelude::*};
use qmesh_gateway::{Callers, Gateway, Limits};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    sync::Semaphore,
    time::timeout,
};

use crate::fixture::{Fixture, STEP_TIMEOUT, eventually, open_gateway};

const ADA: &str = "the-token-of-ada";
const BOB: &str = "the-token-of-bob";
const BINARY: u8 = 2;
const CLOSE: u8 = 8;
const PING: u8 = 9;

#[qmesh::service(name = "test.Gate")]
pub trait Gate {
    /// Answers when the test opens the gate.
    async fn pass(&self) -> bool;
    /// A stream without items and without an end.
    async fn watch(&self) -> Receiver<u8>;
    /// Answers with 3 MiB.
    async fn large(&self) -> String;
    /// Answers with 512 KiB.
    async fn medium(&self) -> String;
}

/// The `Gate` service. The test releases calls of `pass` by adding permits to the semaphore. Each call in
/// flight holds a clone of the inner `Arc`.
#[derive(Clone, Debug)]
#[expect(clippy::redundant_allocation, reason = "the inner `Arc`'s reference count tracks the calls")]
struct GateService(Arc<Arc<Semaphore>>);

impl Gate for GateService {
    async fn pass(&self) -> bool {
        Arc::clone(&*self.0).acquire().await.is_ok()
    }

    async fn large(&self) -> String {
        "a".repeat(3 << 20)
    }

    async fn medium(&self) -> String {
        "a".repeat(512 << 10)
    }

    async fn watch(&self) -> Receiver<u8> {
        Receiver::from_stream(futures_util::stream::pending())
    }
}

impl GateService {
    async fn wait_for_calls(&self, calls: usize) {
        eventually("the expected number of calls is running", async || {
            Arc::strong_count(&*self.0) == calls + 1
        })
        .await;
    }
}

async fn start() -> (Fixture, GateService) {
    let gate = GateService(Arc::new(Arc::new(Semaphore::new(0))));
    let server = GateServer::new({
        let gate = gate.clone();
        move || gate.clone()
    });
    let mut limits = Limits::default();
    limits.message_bytes_max = 100;
    // Enough for each caller to have one parked session: one that is disconnected but can still be resumed.
    limits.sessions_bytes_max = 200_000;
    let callers = Callers::new().tokens(&format!("ada {ADA}\nbob {BOB}")).unwrap();
    let gateway = Gateway::new(callers).authorize_by(Rules::new().allow(["client/ada"], ["*"]).unwrap());
    (Fixture::start_with(gateway.limits(limits), |front| front.serve(server), |back| back).await, gate)
}

/// Encodes a short string as CBOR.
fn text(text: &str) -> Vec<u8> {
    [&[0x60 + u8::try_from(text.len()).unwrap()], text.as_bytes()].concat()
}

/// The client's first frame. `session` is the id of the session to resume, if any.
fn hello(token: &str, session: Option<&[u8]>, attempt: u8) -> Vec<u8> {
    let session = session.map_or_else(|| vec![0xf6], |session| [&[0x50], session].concat());
    [&[0, 1, 1][..], &text(token), &session, &[attempt, 0]].concat()
}

/// A call without arguments, with a timeout of 1000 s.
fn call(id: u8, method: &str) -> Vec<u8> {
    [&[5, id][..], &text("test.Gate"), &text(method), b"\xf4\x17\x1a\x00\x0f\x42\x40\xf6\xf6\xa0\xa0"]
        .concat()
}

/// The WebSocket frame header of a binary message of `length` bytes.
fn long_frame_header(length: u64) -> Vec<u8> {
    [&[0x80 | BINARY, 0xff][..], &length.to_be_bytes(), &[0; 4]].concat()
}

/// Advances the gateway's clock.
async fn advance_clock(seconds: u64) {
    tokio::time::pause();
    tokio::time::sleep(Duration::from_secs(seconds)).await;
    tokio::time::resume();
}

fn contains_text(frame: &[u8], expected_text: &str) -> bool {
    String::from_utf8_lossy(frame).contains(expected_text)
}

struct Client(TcpStream);

impl Client {
    async fn connect(fixture: &Fixture) -> Self {
        let mut stream = TcpStream::connect(fixture.address()).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let request = "GET /qmesh/socket HTTP/1.1\r\nhost: localhost\r\nconnection: upgrade\r\nupgrade: websocket\r\n\
                       sec-websocket-version: 13\r\nsec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\
                       sec-websocket-protocol: qmesh.v1\r\n\r\n";
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap());
        }
        assert!(head.starts_with(b"HTTP/1.1 101"));
        Self(stream)
    }

    /// Connects and sends `hello`. Returns the client, and the session id from the welcome.
    async fn handshake(fixture: &Fixture, hello: &[u8]) -> (Self, Vec<u8>) {
        let mut client = Self::connect(fixture).await;
        client.send(BINARY, hello).await;
        let welcome = client.read(BINARY).await;
        assert_eq!(welcome[..3], [1, 1, 0x50]);
        (client, welcome[3..19].to_vec())
    }

    async fn send(&mut self, opcode: u8, bytes: &[u8]) {
        // The mask is zero.
        let head = [0x80 | opcode, 0x80 | u8::try_from(bytes.len()).unwrap(), 0, 0, 0, 0];
        self.0.write_all(&[&head, bytes].concat()).await.unwrap();
    }

    /// Reads the next message, skipping pings and acknowledgements, and asserts its opcode.
    async fn read(&mut self, opcode: u8) -> Vec<u8> {
        loop {
            let [first, length] =
                timeout(STEP_TIMEOUT, self.0.read_u16()).await.unwrap().unwrap().to_be_bytes();
            let length: u64 = match length {
                126 => self.0.read_u16().await.unwrap().into(),
                127 => self.0.read_u64().await.unwrap(),
                _ => length.into(),
            };
            let mut bytes = vec![0; length.try_into().unwrap()];
            self.0.read_exact(&mut bytes).await.unwrap();
            if first & 0x0f != BINARY || !matches!(bytes[0], 3 | 4) {
                assert_eq!(first & 0x0f, opcode, "{}", String::from_utf8_lossy(&bytes));
                return bytes;
            }
        }
    }

    /// Disconnects, and returns once the gateway has noticed.
    async fn disconnect(mut self) {
        self.0.shutdown().await.unwrap();
        drop(self.0.read_to_end(&mut Vec::new()).await);
    }

    async fn close_code(&mut self) -> u16 {
        u16::from_be_bytes(*self.read(CLOSE).await.first_chunk().unwrap())
    }
}

#[tokio::test]
async fn only_the_same_caller_resumes_a_session() {
    let (fixture, gate) = start().await;
    let (mut ada, session) = Client::handshake(&fixture, &hello(ADA, None, 1)).await;
    ada.send(BINARY, &call(1, "pass")).await;
    gate.wait_for_calls(1).await;
    drop(ada);

    let (mut bob, bob_session) = Client::handshake(&fixture, &hello(BOB, Some(&session), 9)).await;
    assert_ne!(bob_session, session);
    bob.send(BINARY, &call(1, "pass")).await;
    assert!(contains_text(&bob.read(BINARY).await, "PERMISSION_DENIED"));

    gate.0.add_permits(1);
    let (mut ada, resumed) = Client::handshake(&fixture, &hello(ADA, Some(&session), 3)).await;
    assert_eq!((resumed, ada.read(BINARY).await), (session.clone(), vec![11, 1, 0xf5]));

    let mut late = Client::connect(&fixture).await;
    late.send(BINARY, &hello(ADA, Some(&session), 2)).await;
    assert_eq!(late.close_code().await, 1002);
    ada.send(BINARY, &call(2, "pass")).await;
    assert_eq!(ada.read(BINARY).await, [11, 2, 0xf5]);
}

#[tokio::test]
async fn a_cancel_and_a_normal_close_stop_the_handler() {
    let (fixture, gate) = start().await;
    let (mut ada, session) = Client::handshake(&fixture, &hello(ADA, None, 1)).await;
    ada.send(BINARY, &call(1, "pass")).await;
    ada.send(BINARY, &call(2, "pass")).await;
    gate.wait_for_calls(2).await;
    ada.send(BINARY, &[6, 1]).await;
    assert!(ada.read(BINARY).await.starts_with(&[12, 1]));
    gate.wait_for_calls(1).await;
    ada.send(CLOSE, &1000_u16.to_be_bytes()).await;
    gate.wait_for_calls(0).await;
    assert_ne!(Client::handshake(&fixture, &hello(ADA, Some(&session), 2)).await.1, session);
}

#[tokio::test]
async fn a_disconnected_session_expires_after_a_minute_and_cancels_its_calls() {
    let (fixture, gate) = start().await;
    let (mut ada, session) = Client::handshake(&fixture, &hello(ADA, None, 1)).await;
    ada.send(BINARY, &call(1, "pass")).await;
    gate.wait_for_calls(1).await;
    for (seconds, is_resumable, attempt) in [(55, true, 2), (61, false, 3)] {
        ada.disconnect().await;
        advance_clock(seconds).await;
        gate.wait_for_calls(is_resumable.into()).await;
        let welcome_session;
        (ada, welcome_session) = Client::handshake(&fixture, &hello(ADA, Some(&session), attempt)).await;
        assert_eq!(welcome_session == session, is_resumable);
    }
}

#[tokio::test]
async fn a_session_that_exceeds_the_memory_limit_is_closed() {
    let (fixture, _gate) = start().await;
    let (first, first_session) = Client::handshake(&fixture, &hello(ADA, None, 1)).await;
    let (second, second_session) = Client::handshake(&fixture, &hello(ADA, None, 1)).await;
    first.disconnect().await;
    second.disconnect().await;
    let (_second, welcome_session) = Client::handshake(&fixture, &hello(ADA, Some(&second_session), 2)).await;
    assert_ne!(welcome_session, second_session);
    let (mut first, welcome_session) =
        Client::handshake(&fixture, &hello(ADA, Some(&first_session), 2)).await;
    assert_eq!(welcome_session, first_session);
    first.send(BINARY, &call(1, "large")).await;
    assert_eq!(first.close_code().await, 1013);
}

#[tokio::test]
async fn one_callers_parked_sessions_leave_capacity_for_another() {
    let (fixture, _gate) = start().await;
    for _ in 0..4 {
        Client::handshake(&fixture, &hello(ADA, None, 1)).await.0.disconnect().await;
    }
    let (bob, session) = Client::handshake(&fixture, &hello(BOB, None, 1)).await;
    bob.disconnect().await;
    assert_eq!(Client::handshake(&fixture, &hello(BOB, Some(&session), 2)).await.1, session);
}

#[tokio::test]
async fn a_rejection_does_not_reveal_whether_a_hidden_method_exists() {
    let (fixture, _gate) = start().await;
    let (mut bob, _session) = Client::handshake(&fixture, &hello(BOB, None, 1)).await;
    bob.send(BINARY, &call(1, "pass")).await;
    let hidden = bob.read(BINARY).await;
    bob.send(BINARY, &call(2, "fail")).await;
    let missing = bob.read(BINARY).await;
    let text_of = |frame: &[u8]| String::from_utf8_lossy(&frame[2..]).into_owned();
    assert_eq!(text_of(&missing), text_of(&hidden).replace("Gate/pass", "Gate/fail"));
}

#[tokio::test]
async fn a_large_unacknowledged_response_extends_the_idle_timeout() {
    let (fixture, gate) = start().await;
    let (mut ada, _session) = Client::handshake(&fixture, &hello(ADA, None, 1)).await;
    ada.send(BINARY, &call(1, "medium")).await;
    // The response leaves the gateway immediately, as it would to a proxy in front of a slow link.
    assert!(ada.read(BINARY).await.len() > 512 << 10);
    advance_clock(90).await;
    gate.0.add_permits(1);
    ada.send(BINARY, &call(2, "pass")).await;
    assert_eq!(ada.read(BINARY).await, [11, 2, 0xf5]);
}

#[tokio::test]
async fn the_bytes_of_a_slow_frame_count_as_activity() {
    let (fixture, gate) = start().await;
    let (mut ada, _session) = Client::handshake(&fixture, &hello(ADA, None, 1)).await;
    gate.0.add_permits(1);
    let call = call(1, "pass");
    ada.0.write_all(&long_frame_header(call.len() as u64)).await.unwrap();
    for piece in call.chunks(8) {
        advance_clock(25).await;
        ada.0.write_all(piece).await.unwrap();
    }
    assert_eq!(ada.read(BINARY).await, [11, 1, 0xf5]);
}

#[tokio::test]
async fn a_client_that_pings_without_reading_is_disconnected() {
    let (fixture, _gate) = start().await;
    let (mut ada, _session) = Client::handshake(&fixture, &hello(ADA, None, 1)).await;
    let pings = [&[0x80 | PING, 0x80 | 0x64][..], &[0; 4 + 0x64]].concat().repeat(10_000);
    for _ in 0..48 {
        if timeout(STEP_TIMEOUT, ada.0.write_all(&pings)).await.unwrap().is_err() {
            return;
        }
    }
    panic!("the gateway accepted unlimited pings from a client that does not read");
}

#[tokio::test]
async fn only_an_authenticated_client_may_send_large_messages() {
    let callers = Callers::new().tokens(&format!("ada {ADA}")).unwrap();
    let fixture = Fixture::start(Gateway::new(callers), |back| back).await;
    let mut message = long_frame_header(1 << 20);
    message.resize(message.len() + (1 << 20), 0xff);

    let mut unauthenticated = Client::connect(&fixture).await;
    unauthenticated.0.write_all(&message[..64 << 10]).await.unwrap();
    assert!(contains_text(&unauthenticated.read(BINARY).await, "the hello is too large"));

    let (mut ada, _session) = Client::handshake(&fixture, &hello(ADA, None, 1)).await;
    ada.0.write_all(&message).await.unwrap();
    assert_eq!(ada.close_code().await, 1002, "the message must be read in full, then rejected as malformed");
}

#[tokio::test]
async fn a_wrong_hello_is_refused_with_its_reason() {
    let (fixture, _gate) = start().await;
    for (opcode, first, expected_text) in [
        (BINARY, hello("nobody-has-this", None, 1), "UNAUTHENTICATED"),
        (BINARY, vec![0, 2, 3], "the gateway speaks version 1"),
        (BINARY, call(1, "pass"), "is not allowed here"),
        (1, b"hello".to_vec(), "a binary hello"),
    ] {
        let mut client = Client::connect(&fixture).await;
        client.send(opcode, &first).await;
        let refusal = client.read(BINARY).await;
        assert!(
            refusal[0] == 2
                && contains_text(&refusal, expected_text)
                && !contains_text(&refusal, "nobody-has"),
            "{expected_text}"
        );
        assert_eq!(client.close_code().await, 1008);
    }
    let response = fixture.get("/qmesh/socket", &[("upgrade", "websocket")]).await;
    assert!(response.status == StatusCode::BAD_REQUEST && response.text().contains("qmesh.v1"));
    let foreign =
        fixture.get("/qmesh/socket", &[("upgrade", "websocket"), ("origin", "https://a.test")]).await;
    assert_eq!(foreign.status, StatusCode::FORBIDDEN);
}

#[tokio::test]
async fn a_protocol_violation_ends_the_session_and_its_calls() {
    let (fixture, gate) = start().await;
    for (opcode, frame, code) in [
        (BINARY, vec![0xff], 1002),
        (BINARY, call(1, "pass"), 1002),
        (1, vec![], 1002),
        (BINARY, vec![0; 101], 1009),
    ] {
        let (mut ada, _session) = Client::handshake(&fixture, &hello(ADA, None, 1)).await;
        ada.send(BINARY, &call(1, "pass")).await;
        gate.wait_for_calls(1).await;
        ada.send(opcode, &frame).await;
        assert_eq!(ada.close_code().await, code);
        gate.wait_for_calls(0).await;
    }
}

#[tokio::test]
async fn a_drain_fails_streams_rejects_new_calls_and_finishes_running_calls() {
    let (fixture, gate) = start().await;
    let (mut ada, _session) = Client::handshake(&fixture, &hello(ADA, None, 1)).await;
    ada.send(BINARY, &call(1, "pass")).await;
    ada.send(BINARY, &call(2, "watch")).await;
    assert_eq!(ada.read(BINARY).await, [10, 2]);
    gate.wait_for_calls(1).await;
    let client = async {
        let ended = ada.read(BINARY).await;
        assert!(ended.starts_with(&[12, 2]) && contains_text(&ended, "unknown"));
        ada.send(BINARY, &call(3, "pass")).await;
        let refused = ada.read(BINARY).await;
        assert!(
            refused.starts_with(&[12, 3])
                && contains_text(&refused, "UNAVAILABLE")
                && contains_text(&refused, "notSent")
        );
        gate.0.add_permits(1);
        assert_eq!(ada.read(BINARY).await, [11, 1, 0xf5]);
        assert_eq!(ada.close_code().await, 1001);
        drop(ada);
    };
    tokio::join!(Box::pin(fixture.front.shutdown()), client);
}

#[tokio::test]
async fn the_port_serves_the_files_that_it_was_given() {
    let fixture = Fixture::start(open_gateway().file("/", "text/html", "<p>"), |back| back).await;
    let page =
        fixture.get("/?from=mail", &[("sec-fetch-site", "cross-site"), ("sec-fetch-dest", "document")]).await;
    assert_eq!((page.status, page.header("content-type"), page.text()), (StatusCode::OK, "text/html", "<p>"));
    assert!(fixture.get("/other", &[]).await.status.is_client_error());
    for (path, media_type) in
        [("a.js", "text/html"), ("/a?b", "text/html"), ("/qmesh/socket", "a/b"), ("/", "a/b\n")]
    {
        let listening =
            open_gateway().file(path, media_type, "").listen(&fixture.front, ([127, 0, 0, 1], 0).into());
        assert_eq!(Box::pin(listening).await.unwrap_err().kind(), std::io::ErrorKind::InvalidInput, "{path}");
    }
}
