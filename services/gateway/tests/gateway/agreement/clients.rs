//! One client for each protocol, behind a common interface.

use bytes::Bytes;
use cbor4ii::core::{
    Value as Cbor,
    dec::Decode as _,
    enc::Encode as _,
    utils::{BufWriter, SliceReader},
};
use data_encoding::BASE64;
use futures_util::{SinkExt as _, StreamExt as _};
use http::{HeaderMap, HeaderValue};
use http_body_util::Full;
use prost::Message as _;
use prost_reflect::DynamicMessage;
use qmesh::outside::{WebSocket, WebSocketMessage};
use qmesh_gateway::{Gateway, PortAddress, Ports};
use qmesh_qtalk::{CallError, Dialer, Handlers, Peer, PeerConfig};
use qmesh_schema::Contract;
use serde_json::{Value as Json, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use super::{
    gob,
    values::{Spelling, Value, fold, json_of_cbor},
};
use crate::fixture::{Fixture, FullResponse, STEP_TIMEOUT, post};

const GRAPHQL_FIELDS: &str = "sample { fullName small signed unsigned ratio flag colours stock { key value } \
    mainPart { ownerId colour blob count } parts { ownerId colour blob count } }";

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Protocol {
    Grpc,
    Connect,
    Http,
    Route,
    GraphQl,
    Browser,
    QtalkJson,
    QtalkCbor,
    GopherPipe,
}

pub(crate) struct Clients {
    mesh: Fixture,
    _ports: Ports,
    browser: WebSocket,
    browser_calls: i128,
    /// The peers with JSON and with CBOR.
    qtalk: Vec<Peer>,
    gopherpipe: TcpStream,
}

/// A call's error.
struct Rejection {
    /// The status code, unless the protocol has none.
    code: Option<String>,
    is_not_sent: bool,
    message: String,
}

// === impl Protocol ===

impl Protocol {
    pub(crate) const ALL: [Self; 9] = [
        Self::Grpc,
        Self::Connect,
        Self::Http,
        Self::Route,
        Self::GraphQl,
        Self::Browser,
        Self::QtalkJson,
        Self::QtalkCbor,
        Self::GopherPipe,
    ];

    fn spelling(self, is_proto: bool) -> Spelling {
        let is_protobuf = matches!(self, Self::Grpc | Self::Connect);
        let has_own_names = is_proto || is_protobuf || self == Self::GraphQl;
        Spelling {
            camel_keys: has_own_names,
            enum_prefix: has_own_names.then_some(if is_protobuf && !is_proto { "COLOUR_" } else { "" }),
            map_entries: self == Self::GraphQl,
            javascript: !matches!(self, Self::QtalkJson | Self::QtalkCbor),
        }
    }
}

// === impl Clients ===

impl Clients {
    /// Connects to the mesh's HTTP port, and to further ports that `gateway` opens.
    pub(crate) async fn connect(mesh: Fixture, gateway: Gateway) -> Self {
        let qtalk = ["json", "cbor"].map(|codec| format!("tcp://127.0.0.1:0?codec={codec}").parse().unwrap());
        let gopherpipe = PortAddress::GopherPipe { socket: ([127, 0, 0, 1], 0).into(), peer_name: None };
        let addresses = qtalk.map(PortAddress::Qtalk).into_iter().chain([gopherpipe]);
        let ports = Box::pin(gateway.open(&mesh.front, addresses)).await.unwrap();
        let (mut qtalk, mut gopherpipe) = (Vec::new(), None);
        for address in ports.addresses() {
            if let PortAddress::Qtalk(listener) = address {
                let session = Box::pin(Dialer::new().dial(&listener.address)).await.unwrap();
                qtalk.push(Peer::new(session, PeerConfig::new(listener.codec), Handlers::new()));
            } else if let PortAddress::GopherPipe { socket, .. } = address {
                gopherpipe = Some(TcpStream::connect(socket).await.unwrap());
            }
        }
        let stream = TcpStream::connect(mesh.address()).await.unwrap();
        let mut headers = HeaderMap::new();
        headers.insert("sec-websocket-protocol", HeaderValue::from_static("qmesh.v1"));
        let url = format!("ws://{}/qmesh/socket", mesh.address());
        let mut browser = WebSocket::connect(stream, &url, headers, 1 << 20).await.unwrap();
        browser
            .send(WebSocketMessage::Binary(Bytes::from_static(b"\0\x01\x01\xf6\xf6\x01\0")))
            .await
            .unwrap();
        browser.next().await.unwrap().unwrap();
        Self { mesh, _ports: ports, browser, browser_calls: 0, qtalk, gopherpipe: gopherpipe.unwrap() }
    }

    /// Calls `Echo`. Returns the response as JSON, or the message of a rejection as invalid and *not sent*.
    pub(super) async fn echo(
        &mut self,
        protocol: Protocol,
        contract: &Contract,
        sample: &Value,
    ) -> Result<Json, String> {
        let request = Value::Record(vec![("sample", sample.clone())]);
        let called = self.call(protocol, (contract.name(), "Echo"), Some(contract), &request);
        timeout(STEP_TIMEOUT, Box::pin(called)).await.unwrap().map_err(
            |Rejection { code, is_not_sent, message }| {
                let is_invalid = code.as_ref().is_none_or(|code| fold(code) == "invalidargument");
                assert!(is_invalid && is_not_sent, "{protocol:?} to {}: {code:?} {message}", contract.name());
                message
            },
        )
    }

    /// Calls a method that does not exist, and returns the error message.
    pub(crate) async fn error_of(&mut self, protocol: Protocol, service: &str, method: &str) -> String {
        let request = Value::Record(vec![("sample", Value::Int(1))]);
        let called = self.call(protocol, (service, method), None, &request);
        timeout(STEP_TIMEOUT, Box::pin(called)).await.unwrap().unwrap_err().message
    }

    async fn call(
        &mut self,
        protocol: Protocol,
        (service, method): (&str, &str),
        contract: Option<&Contract>,
        request: &Value,
    ) -> Result<Json, Rejection> {
        let is_proto = contract.is_some_and(|contract| contract.description().protobuf.is_some());
        let (spelling, path) = (protocol.spelling(is_proto), format!("/{service}/{method}"));
        let json = request.json(spelling);
        // qtalk's arguments are positional, except that a `.proto` method takes its request.
        let Value::Record(fields) = request else { panic!("a request is a record") };
        let positional = Value::List(vec![if is_proto { request } else { &fields[0].1 }.clone()]);
        match protocol {
            Protocol::Grpc => self.grpc(&path, contract, json).await,
            Protocol::Connect => connect(&self.mesh, &path, &json).await,
            Protocol::Http => problem_or_value(&self.mesh.post(&path, &json.to_string()).await),
            Protocol::Route => {
                problem_or_value(&self.mesh.post("/v1/samples", &json["sample"].to_string()).await)
            }
            Protocol::GraphQl => graphql(&self.mesh, is_proto, &json).await,
            Protocol::Browser => self.browser(service, method, request.cbor(spelling)).await,
            Protocol::QtalkJson => {
                let value =
                    qtalk(&self.qtalk[0], &path, positional.json(spelling).to_string().into()).await?;
                Ok(serde_json::from_slice(&value).unwrap())
            }
            Protocol::QtalkCbor => {
                let value = qtalk(&self.qtalk[1], &path, encode(&[positional.cbor(spelling)])).await?;
                Ok(decode(&value).remove(0))
            }
            Protocol::GopherPipe => self.gopherpipe(service, method, gob::encode(request, spelling)).await,
        }
    }

    async fn grpc(&self, path: &str, contract: Option<&Contract>, json: Json) -> Result<Json, Rejection> {
        let rpc = contract.map(|contract| contract.protobuf().methods().next().unwrap());
        let encode = |rpc: &prost_reflect::MethodDescriptor| {
            DynamicMessage::deserialize(rpc.input(), json).unwrap().encode_to_vec()
        };
        let body = with_header(0, &rpc.as_ref().map(encode).unwrap_or_default());
        let request = post(path, &[("content-type", "application/grpc")], Full::new(Bytes::from(body)));
        let response = FullResponse::read(self.mesh.http2(request).await).await;
        if response.header("grpc-status") != "0" {
            let (code, message) = (response.header("grpc-status"), response.header("grpc-message"));
            return Err(Rejection {
                code: Some(code.to_owned()),
                is_not_sent: false,
                message: message.replace("%20", " "),
            });
        }
        Ok(json!(DynamicMessage::decode(rpc.unwrap().output(), &response.body[5..]).unwrap()))
    }

    async fn browser(&mut self, service: &str, method: &str, arguments: Cbor) -> Result<Json, Rejection> {
        self.browser_calls += 1;
        let (number, text) = (Cbor::Integer, |text: &str| Cbor::Text(text.to_owned()));
        let head = [
            number(5),
            number(self.browser_calls),
            text(service),
            text(method),
            Cbor::Bool(false),
            number(0),
        ];
        let tail = [Cbor::Null, Cbor::Null, Cbor::Null, Cbor::Map(Vec::new()), arguments];
        self.browser.send(WebSocketMessage::Binary(encode(&[&head[..], &tail].concat()))).await.unwrap();
        loop {
            let WebSocketMessage::Binary(frame) = self.browser.next().await.unwrap().unwrap() else {
                continue;
            };
            match (frame[0], decode(&frame).pop().unwrap()) {
                (11, value) => return Ok(value),
                (12, error) => {
                    return Err(Rejection::new(&error["code"], &error["outcome"], &error["message"]));
                }
                (kind, _) => assert!(matches!(kind, 3 | 4), "expected a ping or an ack, found {frame:?}"),
            }
        }
    }

    async fn gopherpipe(&mut self, service: &str, method: &str, body: Vec<u8>) -> Result<Json, Rejection> {
        let envelope = Value::Record(vec![
            ("RPCType", Value::Unsigned(1)),
            ("ServiceName", Value::Text(service.to_owned())),
            ("MethodName", Value::Text(method.to_owned())),
            ("Body", Value::Bytes(body)),
        ]);
        let stream = &mut self.gopherpipe;
        stream.write_all(&with_header(1, &gob::encode(&envelope, Spelling::default()))).await.unwrap();
        let kind = stream.read_u8().await.unwrap();
        let mut payload = vec![0; stream.read_u32().await.unwrap() as usize];
        stream.read_exact(&mut payload).await.unwrap();
        if kind != 1 {
            return Err(Rejection::of_text(String::from_utf8(payload).unwrap()));
        }
        let body = gob::decode(&payload)["Body"].take();
        Ok(gob::decode(&BASE64.decode(body.as_str().unwrap().as_bytes()).unwrap()))
    }
}

// === impl Rejection ===

impl Rejection {
    fn new(code: &Json, outcome: &Json, message: &Json) -> Self {
        let text = |value: &Json| value.as_str().unwrap_or_default().to_owned();
        Self {
            code: Some(text(code)),
            is_not_sent: fold(&text(outcome)) == "notsent",
            message: text(message),
        }
    }

    fn of_text(message: String) -> Self {
        Self { code: None, is_not_sent: message.starts_with("not sent: "), message }
    }
}

fn problem_or_value(response: &FullResponse) -> Result<Json, Rejection> {
    let json = response.json();
    if response.status == 200 {
        Ok(json)
    } else {
        Err(Rejection::new(&json["code"], &json["outcome"], &json["detail"]))
    }
}

async fn connect(mesh: &Fixture, path: &str, request: &Json) -> Result<Json, Rejection> {
    let response = mesh.post_with(path, &[("connect-protocol-version", "1")], &request.to_string()).await;
    let json = response.json();
    if response.status == 200 {
        return Ok(json);
    }
    // The first field of the `ErrorInfo` detail is the outcome.
    let info = json["details"][0]["value"].as_str().unwrap().trim_end_matches('=');
    let info = data_encoding::BASE64_NOPAD.decode(info.as_bytes()).unwrap();
    Err(Rejection::new(
        &json["code"],
        &json!(<String as prost::Message>::decode(&info[..]).unwrap()),
        &json["message"],
    ))
}

async fn graphql(mesh: &Fixture, is_proto: bool, variables: &Json) -> Result<Json, Rejection> {
    let (field, ty) = if is_proto { ("protoMirror", "ProtoMirror") } else { ("rustMirror", "RustMirror") };
    let query = format!(
        "mutation($sample: {ty}_SampleInput!) {{ it: {field}_echo(sample: $sample) {{ {GRAPHQL_FIELDS} }} }}"
    );
    let mut json =
        mesh.post("/graphql", &json!({"query": query, "variables": variables}).to_string()).await.json();
    match json["errors"].get(0) {
        Some(error) => Err(Rejection::new(
            &error["extensions"]["code"],
            &error["extensions"]["outcome"],
            &error["message"],
        )),
        None => Ok(json["data"]["it"].take()),
    }
}

async fn qtalk(peer: &Peer, selector: &str, arguments: Bytes) -> Result<Bytes, Rejection> {
    match peer.call_frame(selector, arguments).await {
        Ok(reply) => Ok(reply.value),
        Err(CallError::Remote(text)) => Err(Rejection::of_text(text)),
        Err(other) => panic!("{selector} got no response: {other}"),
    }
}

/// Prepends a byte and a length, as gRPC and GopherPipe do.
fn with_header(first: u8, payload: &[u8]) -> Vec<u8> {
    [&[first][..], &u32::try_from(payload.len()).unwrap().to_be_bytes(), payload].concat()
}

fn encode(items: &[Cbor]) -> Bytes {
    let mut writer = BufWriter::new(Vec::new());
    items.iter().for_each(|item| item.encode(&mut writer).unwrap());
    writer.into_inner().into()
}

/// Reads consecutive CBOR items.
fn decode(bytes: &[u8]) -> Vec<Json> {
    let mut reader = SliceReader::new(bytes);
    std::iter::from_fn(|| Cbor::decode(&mut reader).ok()).map(json_of_cbor).collect()
}
