//! A node with a GopherPipe port, and a client that encodes its frames without the gateway's code.

use qmesh::{Authority, Identity, MemoryNetwork, Node, NodeBuilder, diagnostics::Export};
use qmesh_gateway::{Gateway, PortAddress, Ports};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use crate::fixture::STEP_TIMEOUT;

// The frame types: the first byte of each frame.
pub(super) const DATA: u8 = 1;
pub(super) const HEARTBEAT: u8 = 2;
pub(super) const ERROR: u8 = 3;
pub(super) const CLOSE: u8 = 4;

/// The definition of the envelope's type, as Go's encoder writes it.
const ENVELOPE: &[u8] = b"\x55\xff\x85\x03\x01\x01\x08Envelope\x01\xff\x86\0\x01\x05\x01\x07RPCType\x01\x06\0\
    \x01\x0bServiceName\x01\x0c\0\x01\x0aMethodName\x01\x0c\0\x01\x06CallID\x01\x06\0\x01\x04Body\x01\x0a\0\0\0";

pub(super) struct Harness {
    pub(super) node: Node,
    export: Export,
    ports: Ports,
}

pub(super) struct Client(TcpStream);

pub(super) fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
    [&[kind][..], &u32::try_from(payload.len()).unwrap().to_be_bytes(), payload].concat()
}

/// The frame of a unary request or response.
pub(super) fn call(service: &str, method: &str, id: u8, body: &[u8]) -> Vec<u8> {
    call_as(1, service, method, id, body)
}

pub(super) fn call_as(call_type: u8, service: &str, method: &str, id: u8, body: &[u8]) -> Vec<u8> {
    let (service, method, body) =
        (length_prefixed(service.as_bytes()), length_prefixed(method.as_bytes()), length_prefixed(body));
    let value =
        [&[0xff, 0x86, 1, call_type, 1][..], &service, &[1], &method, &[1, id, 1], &body, &[0]].concat();
    frame(DATA, &[ENVELOPE, &length_prefixed(&value)].concat())
}

/// A short string as gob.
pub(super) fn text(text: &str) -> Vec<u8> {
    length_prefixed(&[&[0x0c, 0][..], &length_prefixed(text.as_bytes())].concat())
}

fn length_prefixed(bytes: &[u8]) -> Vec<u8> {
    [&[i8::try_from(bytes.len()).unwrap().cast_unsigned()][..], bytes].concat()
}

pub(super) async fn connect(ports: &Ports) -> Client {
    let [PortAddress::GopherPipe { socket: address, .. }] = ports.addresses() else { panic!("{ports:?}") };
    let stream = TcpStream::connect(address).await.unwrap();
    stream.set_nodelay(true).unwrap();
    Client(stream)
}

async fn open(gateway: Gateway, node: &Node) -> Ports {
    Box::pin(
        gateway.open(node, [PortAddress::GopherPipe { socket: ([127, 0, 0, 1], 0).into(), peer_name: None }]),
    )
    .await
    .unwrap()
}

impl Harness {
    pub(super) async fn start(gateway: Gateway, serve: impl FnOnce(NodeBuilder) -> NodeBuilder) -> Self {
        let identity = Identity::issued_by(&Authority::ephemeral("test").unwrap());
        let export = Export::new([], "test", true).unwrap();
        let node = Node::builder("front").identity(identity).memory(&MemoryNetwork::new(1));
        let node = Box::pin(serve(node.telemetry(export.telemetry())).start()).await.unwrap();
        Self { ports: open(gateway, &node).await, node, export }
    }

    /// Opens the port of a second gateway.
    pub(super) async fn open_second_gateway(&self, gateway: Gateway) -> Ports {
        open(gateway, &self.node).await
    }

    pub(super) async fn connect(&self) -> Client {
        connect(&self.ports).await
    }

    /// The value of a gateway metric, from the first line of the Prometheus text that has this `name` and
    /// contains `label`. Zero if there is no such line.
    pub(super) fn metric(&self, name: &str, label: &str) -> u64 {
        let (text, name) =
            (self.export.metrics().unwrap().text().unwrap(), format!("qmesh_gateway_{name}{{"));
        let line = text.lines().find(|line| line.starts_with(&name) && line.contains(label));
        line.map_or(0, |line| line.rsplit(' ').next().unwrap().parse().unwrap())
    }
}

impl Client {
    pub(super) async fn send(&mut self, bytes: &[u8]) {
        timeout(STEP_TIMEOUT, self.0.write_all(bytes)).await.unwrap().unwrap();
    }

    /// The next frame, with its header.
    pub(super) async fn frame(&mut self) -> Vec<u8> {
        let read = async {
            let kind = self.0.read_u8().await.unwrap();
            let mut payload = vec![0; self.0.read_u32().await.unwrap() as usize];
            self.0.read_exact(&mut payload).await.unwrap();
            frame(kind, &payload)
        };
        timeout(STEP_TIMEOUT, read).await.unwrap()
    }

    /// Asserts that the next frame is an error that contains `words`.
    pub(super) async fn expect_error(&mut self, words: &str) {
        let frame = self.frame().await;
        let message = String::from_utf8_lossy(&frame[5..]);
        assert!(frame[0] == ERROR && message.contains(words), "expected {words:?}, found {message:?}");
    }

    /// Reads all remaining bytes, until the gateway closes the connection.
    pub(super) async fn rest(mut self) -> Vec<u8> {
        let mut rest = Vec::new();
        timeout(STEP_TIMEOUT, self.0.read_to_end(&mut rest)).await.unwrap().unwrap();
        rest
    }
}
