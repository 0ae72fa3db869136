//! A gateway in front of two services with the `Board` contract, and a client of `graphql-transport-ws`.

use std::{
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::Full;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use jsonwebtoken::{EncodingKey, Header};
use qmesh::{Node, NodeBuilder, Rules, Server};
use qmesh_gateway::{Callers, Gateway};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::timeout,
};

use super::board::{BoardContract, BoardServer, Instance, Internals};
use crate::fixture::{Fixture, FullResponse, STEP_TIMEOUT, eventually};

/// The token of `client/reader`, who may call two methods. `client/anonymous` may call all.
pub(super) const TOKEN: &str = "5f1c0e7a9b3d4e2f8a6c";
const SIGNING_KEY: &[u8] = b"a key of thirty-two bytes or so.";

/// The mesh has the services `test.Board` and `test.Other`.
pub(super) struct Harness {
    pub(super) fixture: Fixture,
    pub(super) internals: Arc<Internals>,
}

/// A minimal WebSocket client.
pub(super) struct Client(TokioIo<Upgraded>);

/// A token of `client/writer`, who may call `total` and `note`.
pub(crate) fn expiring_token(lifetime: Duration) -> String {
    let expiry = (SystemTime::now() + lifetime).duration_since(UNIX_EPOCH).unwrap().as_secs();
    let claims = json!({"sub": "writer", "iss": "test", "aud": "test", "exp": expiry});
    jsonwebtoken::encode(&Header::default(), &claims, &EncodingKey::from_secret(SIGNING_KEY).unwrap())
        .unwrap()
}

pub(crate) fn gateway_without_rules() -> Gateway {
    let keys = json!({"keys": [{"kty": "oct", "k": data_encoding::BASE64URL_NOPAD.encode(SIGNING_KEY)}]});
    let callers = Callers::new().tokens(&format!("reader {TOKEN}")).unwrap();
    Gateway::new(callers.jwt(&keys.to_string(), "test", "test").unwrap()).trust_loopback()
}

pub(crate) fn gateway() -> Gateway {
    let rules = Rules::new().allow(["client/reader"], ["test.Board/total", "test.Board/who"]).unwrap();
    let rules = rules.allow(["client/writer"], ["test.Board/total", "test.Board/note"]).unwrap();
    gateway_without_rules().authorize_by(rules)
}

pub(super) fn board(name: &str, internals: &Arc<Internals>) -> Server<BoardContract, Instance> {
    let internals = Arc::clone(internals);
    BoardServer::new(move || Instance { internals: Arc::clone(&internals), total: 0.into() }).named(name)
}

fn with_boards(node: NodeBuilder, internals: &Arc<Internals>) -> NodeBuilder {
    node.serve(board("test.Board", internals)).serve(board("test.Other", internals))
}

// === impl Harness ===

impl Harness {
    /// The services and the gateway run on different nodes.
    pub(super) async fn new() -> Self {
        Self::with(|gateway| gateway).await
    }

    pub(super) async fn with(change: impl FnOnce(Gateway) -> Gateway) -> Self {
        let internals = Internals::new();
        let fixture = Fixture::start(change(gateway()), |back| with_boards(back, &internals)).await;
        Self { fixture, internals }.ready().await
    }

    pub(super) async fn on_one_node() -> Self {
        let internals = Internals::new();
        let fixture =
            Fixture::start_with(gateway(), |front| with_boards(front, &internals), |back| back).await;
        Self { fixture, internals }.ready().await
    }

    async fn ready(self) -> Self {
        self.wait_for("test.Board").await;
        self.wait_for("test.Other").await;
        self
    }

    /// Starts another node, which serves a board under the name `service`.
    pub(super) async fn serve(&self, service: &str) -> Node {
        let node = self.fixture.join("further", |node| node.serve(board(service, &self.internals))).await;
        self.wait_for(service).await;
        node
    }

    pub(super) async fn wait_for(&self, service: &str) {
        let services = async || self.ask("{ services }").await["data"]["services"].take();
        eventually(service, async || services().await.as_array().unwrap().contains(&json!(service))).await;
    }

    /// Sends a query without variables over HTTP, and returns the JSON response.
    pub(super) async fn ask(&self, query: &str) -> Value {
        self.query_with(query, json!({})).await
    }

    pub(super) async fn query_with(&self, query: &str, variables: Value) -> Value {
        self.post(&[], &json!({"query": query, "variables": variables}).to_string()).await.json()
    }

    pub(super) async fn post(&self, headers: &[(&str, &str)], body: &str) -> FullResponse {
        self.fixture.post_with("/graphql", headers, body).await
    }

    /// Asserts that the whole request is rejected with `code` and a message that contains `expected_text`.
    pub(super) async fn assert_rejected(
        &self,
        query: &str,
        variables: Value,
        code: &str,
        expected_text: &str,
    ) {
        let response = self.query_with(query, variables).await;
        let (error, failure_message) =
            (&response["errors"][0], format!("{query:.200} gave {:.400}", response.to_string()));
        assert!(
            response.get("data").is_none() && error["message"].as_str().unwrap().contains(expected_text),
            "{failure_message}"
        );
        assert_eq!(error["extensions"], json!({"code": code, "outcome": "not_sent"}), "{failure_message}");
    }

    /// Opens a socket, without sending `connection_init`.
    pub(super) async fn socket(&self, protocol: &str) -> Client {
        let request = Request::get("/graphql")
            .header("connection", "upgrade")
            .header("upgrade", "websocket")
            .header("sec-websocket-version", "13")
            .header("sec-websocket-key", "AAAAAAAAAAAAAAAAAAAAAA==")
            .header("sec-websocket-protocol", protocol);
        let response = self.fixture.http1(request.body(Full::<Bytes>::default()).unwrap()).await;
        assert_eq!(response.status(), StatusCode::SWITCHING_PROTOCOLS);
        Client(TokioIo::new(hyper::upgrade::on(response).await.unwrap()))
    }

    /// Opens a socket, and waits for the gateway's `connection_ack`.
    pub(super) async fn client(&self) -> Client {
        self.client_with(Value::Null).await
    }

    pub(super) async fn client_with(&self, payload: Value) -> Client {
        let mut client = self.socket("graphql-transport-ws").await;
        client.send(json!({"type": "connection_init", "payload": payload})).await;
        assert_eq!(client.receive().await, Ok(json!({"type": "connection_ack"})));
        client
    }
}

// === impl Client ===

impl Client {
    /// Sends a text frame with a zero mask.
    pub(super) async fn send(&mut self, message: Value) {
        let text = message.to_string();
        let length = match u8::try_from(text.len()) {
            Ok(short @ ..126) => vec![0x80 | short],
            _ => [&[0x80 | 126][..], &u16::try_from(text.len()).unwrap().to_be_bytes()].concat(),
        };
        self.0.write_all(&[&[0x81][..], &length, &[0; 4], text.as_bytes()].concat()).await.unwrap();
    }

    pub(super) async fn subscribe(&mut self, id: &str, query: &str) {
        self.send(json!({"type": "subscribe", "id": id, "payload": {"query": query}})).await;
    }

    /// The next message, or the code with which the gateway closes.
    pub(super) async fn receive(&mut self) -> Result<Value, u16> {
        loop {
            match timeout(STEP_TIMEOUT, self.frame()).await.unwrap() {
                (0x81, text) => return Ok(serde_json::from_slice(&text).unwrap()),
                (0x88, close) => return Err(u16::from_be_bytes([close[0], close[1]])),
                (first, _) => assert_eq!(first, 0x89, "expected a text, close or ping frame"),
            }
        }
    }

    async fn frame(&mut self) -> (u8, Vec<u8>) {
        let first = self.0.read_u8().await.unwrap();
        let length = match self.0.read_u8().await.unwrap() {
            127 => self.0.read_u64().await.unwrap(),
            126 => self.0.read_u16().await.unwrap().into(),
            short => short.into(),
        };
        let mut payload = vec![0; length.try_into().unwrap()];
        self.0.read_exact(&mut payload).await.unwrap();
        (first, payload)
    }

    /// Asserts that the next message is a response for the operation `id`, and returns its payload.
    pub(super) async fn next(&mut self, id: &str) -> Value {
        self.payload("next", id).await
    }

    /// Asserts that the next message is an `error` for the operation `id`, and returns its first error.
    pub(super) async fn error(&mut self, id: &str) -> Value {
        self.payload("error", id).await[0].take()
    }

    async fn payload(&mut self, kind: &str, id: &str) -> Value {
        let mut message = self.receive().await.unwrap();
        assert_eq!([&message["type"], &message["id"]], [kind, id], "{message}");
        message["payload"].take()
    }

    /// Asserts that no message arrives before the reply to a ping.
    pub(super) async fn assert_no_message(&mut self) {
        self.send(json!({"type": "ping"})).await;
        assert_eq!(self.receive().await, Ok(json!({"type": "pong"})));
    }

    /// Skips messages until the gateway closes.
    pub(super) async fn closed(&mut self) -> u16 {
        loop {
            if let Err(code) = self.receive().await {
                return code;
            }
        }
    }
}
