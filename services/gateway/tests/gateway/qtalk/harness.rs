//! A mesh with listeners for qtalk, and peers that call it.

use std::{collections::BTreeMap, future::pending, net::SocketAddr};

use bytes::Bytes;
use futures_util::stream;
use qmesh::{NodeBuilder, Reason, prelude::*};
use qmesh_gateway::{Gateway, Limits, PortAddress, Ports, qtalk::ListenAddress};
use qmesh_qtalk::{CallError, Dialer, FrameError, FrameReader, Handlers, Peer, PeerConfig, Reply};
use serde_json::Value;
use tokio::{sync::mpsc, time::timeout};

use crate::{
    fixture::{Fixture, STEP_TIMEOUT, open_gateway, with_cart},
    probe::Signals,
};

pub(super) const TCP: &str = "tcp://127.0.0.1:0";
pub(super) const CBOR: &str = "tcp://127.0.0.1:0?codec=cbor";

#[qmesh::service(name = "tests.Kinds")]
trait Kinds {
    async fn get_url(&self, host: String, port: Option<u16>, path: Option<String>) -> String;
    async fn divide(&self, dividend: i64, divisor: i64) -> (i64, i64);
    async fn mirror(&self, parts: Parts) -> Parts;
    async fn text(&self, length: u32) -> String;
    async fn refuse(&self, text: String) -> Result<(), String>;
    /// Returns the bytes that it gets.
    async fn pipe(&self, bytes: Receiver<Bytes>) -> Receiver<Bytes>;
    /// Returns two bytes, and fails.
    async fn torn(&self) -> Receiver<Bytes>;
    /// Answers only after the first item of the upload.
    async fn after_first(&self, numbers: Receiver<u32>) -> Receiver<u32>;
    /// Reads the upload, and tells the test how it went.
    async fn observe(&self, numbers: Receiver<u32>) -> Receiver<u32>;
}

#[derive(Debug, Serialize, Deserialize, Describe)]
struct Parts {
    wide: u64,
    widest: i128,
    digits: String,
    bytes: Bytes,
    list: Vec<i64>,
    by_number: BTreeMap<u32, Bytes>,
    maybe: Option<Vec<u32>>,
}

/// A result of `recv` in `observe`.
type Observed = Result<Option<u32>, Failure>;

struct Service(mpsc::Sender<Observed>);

/// The node `front` has the listeners, and `back` has `shop.Cart`, `echo.Echo`, `tests.Probe` and
/// `tests.Kinds`.
pub(super) struct Harness {
    pub(super) mesh: Fixture,
    pub(super) ports: Ports,
    pub(super) signals: Signals,
    observed: mpsc::Receiver<Observed>,
}

impl Harness {
    /// Starts a harness whose gateway lets `client/anonymous` call everything.
    pub(super) async fn open(addresses: &[&str]) -> Self {
        Self::start(open_gateway(), addresses).await
    }

    pub(super) async fn limited(change: impl FnOnce(&mut Limits)) -> Self {
        let mut limits = Limits::default();
        change(&mut limits);
        Self::start(open_gateway().limits(limits), &[TCP]).await
    }

    pub(super) async fn start(gateway: Gateway, addresses: &[&str]) -> Self {
        let (signals, (tx, observed)) = (Signals::new(), mpsc::channel(16));
        let serve = |node: NodeBuilder| {
            let node = with_cart(signals.serve()(node)).serve(qmesh_services::echo::server());
            node.serve(KindsServer::new(move || Service(tx.clone())))
        };
        let mesh = Box::pin(Fixture::start(open_gateway(), serve)).await;
        let addresses = addresses.iter().map(|address| PortAddress::Qtalk(address.parse().unwrap()));
        let ports = Box::pin(gateway.open(&mesh.front, addresses)).await.unwrap();
        Self { mesh, ports, signals, observed }
    }

    pub(super) fn listener(&self, index: usize) -> &ListenAddress {
        let PortAddress::Qtalk(listener) = &self.ports.addresses()[index] else {
            panic!("the port is not a qtalk listener")
        };
        listener
    }

    /// The socket of the first listener.
    pub(super) fn socket(&self) -> SocketAddr {
        self.ports.addresses()[0].to_string().split('/').nth(2).unwrap().parse().unwrap()
    }

    /// A peer at the first listener.
    pub(super) async fn peer(&self) -> Peer {
        self.peer_at(0, Dialer::new()).await
    }

    pub(super) async fn peer_at(&self, index: usize, dialer: Dialer) -> Peer {
        let listener = self.listener(index);
        let session = with_timeout(dialer.dial(&listener.address)).await.unwrap();
        Peer::new(session, PeerConfig::new(listener.codec), Handlers::new())
    }

    /// The next result that `observe` has read from its upload.
    pub(super) async fn observed(&mut self) -> Observed {
        with_timeout(self.observed.recv()).await.unwrap()
    }
}

pub(super) async fn with_timeout<T>(work: impl Future<Output = T>) -> T {
    timeout(STEP_TIMEOUT, Box::pin(work)).await.expect("the operation timed out")
}

/// Returns the first value of the response, or its error message.
pub(super) async fn call(peer: &Peer, selector: &str, arguments: Value) -> Result<Value, String> {
    with_timeout(peer.call(selector, &arguments)).await.map_err(|error| match error {
        CallError::Remote(text) => text,
        other => panic!("{selector} got no response: {other}"),
    })
}

/// Makes a streaming call, and asserts that the response has the value null and qtalk's `Continue` flag,
/// which keeps the channel open for the stream.
pub(super) async fn proceed(peer: &Peer, selector: &str, arguments: Value) -> Reply {
    let reply =
        with_timeout(peer.call_frame(selector, peer.codec().encode(&arguments).unwrap())).await.unwrap();
    assert!(reply.continues && peer.codec().decode::<Value>(&reply.value).unwrap().is_null(), "{reply:?}");
    reply
}

/// Reads the remaining frames, and the message of any final error.
pub(super) async fn rest(reader: &mut FrameReader) -> (Vec<Value>, Option<String>) {
    let mut values = Vec::new();
    loop {
        match with_timeout(reader.receive_value()).await {
            Ok(Some(value)) => values.push(value),
            Ok(None) => return (values, None),
            Err(FrameError::Failed(text)) => return (values, Some(text)),
            Err(other) => panic!("the stream failed after {values:?}: {other}"),
        }
    }
}

impl Kinds for Service {
    async fn get_url(&self, host: String, port: Option<u16>, path: Option<String>) -> String {
        format!("{host}:{}/{}", port.unwrap_or(80), path.unwrap_or_default())
    }

    async fn divide(&self, dividend: i64, divisor: i64) -> (i64, i64) {
        (dividend / divisor, dividend % divisor)
    }

    async fn mirror(&self, parts: Parts) -> Parts {
        parts
    }

    async fn refuse(&self, text: String) -> Result<(), String> {
        Err(text)
    }

    async fn text(&self, length: u32) -> String {
        "x".repeat(length as usize)
    }

    async fn pipe(&self, bytes: Receiver<Bytes>) -> Receiver<Bytes> {
        bytes
    }

    async fn torn(&self) -> Receiver<Bytes> {
        let failure = Failure::new(Outcome::Unknown, Reason::Unavailable, "the disk is gone");
        Receiver::from_stream(stream::iter([Ok(Bytes::from_static(b"ab")), Err(failure)]))
    }

    async fn after_first(&self, mut numbers: Receiver<u32>) -> Receiver<u32> {
        let Ok(Some(first)) = numbers.recv().await else { return pending().await };
        numbers.map(move |number| first + number)
    }

    async fn observe(&self, mut numbers: Receiver<u32>) -> Receiver<u32> {
        let tx = self.0.clone();
        let read = async move {
            loop {
                let next = numbers.recv().await;
                let is_last = !matches!(next, Ok(Some(_)));
                if tx.send(next).await.is_err() || is_last {
                    return;
                }
            }
        };
        drop(tokio::runtime::Handle::current().spawn(read));
        Receiver::of([])
    }
}
