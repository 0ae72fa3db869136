//! Fuzzes a whole channel from the service's side. A caller's bytes go to a real service on a real node, and
//! the responses are checked against the requests.

use std::{cell::OnceCell, collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use qmesh_transport::{Address, Authority, ChannelWriter, Identity, MemoryEndpoint, MemoryNetwork, Session};
use tokio::{
    runtime::Runtime,
    time::{sleep, timeout},
};

use crate::{
    call::{Caller, inherited::Allowance, stream::Receiver},
    codec::Codec,
    config::{Config, Limits},
    fuzzing::{Peer, Sink, Value, all_frames, run, runtime},
    handle::Node,
    service::{
        ArgumentOrders, Endpoint,
        access::{authorize::Decision, rights::ChannelCallers},
        incoming::calls::{Agreed, ServedChannel},
    },
    wire::{
        frame::{self, FrameError, kind},
        link::Link,
        path_kind::PathKind,
        rank::{Dial, LostDials, Rank},
    },
};

/// A method of every shape, none of which takes long.
#[crate::service(name = "fuzz.Shapes")]
trait Shapes {
    async fn echo(&self, value: Value) -> Result<Value, String>;
    async fn add(&mut self, amount: u64) -> u64;
    /// Replies after a delay of 0 to 9 ms.
    async fn pause(&self, millis: u64) -> u64;
    #[oneway]
    async fn note(&mut self, amount: u64);
    async fn sum(&self, numbers: Receiver<u64>) -> u64;
    /// Streams up to nine numbers.
    async fn count(&self, to: u64) -> Receiver<u64>;
    async fn both(&self, values: Receiver<Value>) -> Receiver<Value>;
    /// The fixture's policy denies every call to this method.
    async fn secret(&self) -> u64;
}

#[derive(Default)]
struct ShapesService(u64);

impl Shapes for ShapesService {
    async fn echo(&self, value: Value) -> Result<Value, String> {
        if value.numbers.is_empty() { Err(value.text) } else { Ok(value) }
    }

    async fn add(&mut self, amount: u64) -> u64 {
        self.0 = self.0.wrapping_add(amount);
        self.0
    }

    async fn pause(&self, millis: u64) -> u64 {
        sleep(Duration::from_millis(millis % 10)).await;
        millis
    }

    async fn note(&mut self, amount: u64) {
        self.0 = self.0.wrapping_add(amount);
    }

    async fn sum(&self, mut numbers: Receiver<u64>) -> u64 {
        let mut sum = 0_u64;
        while let Ok(Some(number)) = numbers.recv().await {
            sum = sum.wrapping_add(number);
        }
        sum
    }

    async fn count(&self, to: u64) -> Receiver<u64> {
        Receiver::of(0..to % 10)
    }

    async fn both(&self, values: Receiver<Value>) -> Receiver<Value> {
        values
    }

    async fn secret(&self) -> u64 {
        unreachable!("the policy denies this method")
    }
}

/// A node, and the session through which its caller is connected.
struct Fixture {
    runtime: Runtime,
    endpoint: Arc<Endpoint>,
    link: Arc<Link>,
    limits: Limits,
    _node: Node,
    /// Keeps both ends of the session alive.
    _network: ([MemoryEndpoint; 2], Arc<dyn Session>),
}

thread_local! {
    /// Created once, because starting a node is slower than running an input.
    static FIXTURE: OnceCell<&'static Fixture> = const { OnceCell::new() };
}

/// A caller's bytes on an established channel.
pub fn runtime_served(bytes: &[u8]) {
    let fixture = FIXTURE.with(|fixture| *fixture.get_or_init(|| Box::leak(Box::new(Fixture::new()))));
    let (channel_result, sent_bytes) = fixture.serve(bytes);
    let (requested, request_error) = run(all_frames(Peer::frames(bytes, bytes.len())));
    let (sent_bytes, frame_error) = run(all_frames(Peer::frames(&sent_bytes, sent_bytes.len())));
    assert_eq!(frame_error, None, "the service writes only complete frames");
    match requested.first() {
        // On a stream call, check only the service's output: frames for a stream whose receiver is gone are
        // not validated.
        Some((kind::STREAM, _)) => check_stream(&sent_bytes),
        _ => {
            assert!(
                request_error.is_none() || channel_result.is_err(),
                "the service did not report {request_error:?}"
            );
            check_calls(&requested, &sent_bytes, channel_result.is_ok());
        }
    }
}

/// Checks that every call gets one reply, unless the caller violated the protocol, and that every send is
/// acknowledged at most once.
fn check_calls(requested: &[(u8, Bytes)], sent_bytes: &[(u8, Bytes)], is_valid: bool) {
    let mut calls = BTreeMap::<u64, u64>::new();
    let mut sends = 0;
    for (kind, payload) in requested {
        match *kind {
            // A call without an id closes the channel.
            kind::CALL => drop(call_id(payload).map(|call| *calls.entry(call).or_default() += 1)),
            kind::ONE_WAY => sends += 1,
            _ => {}
        }
    }
    let mut acknowledged = 0;
    for (kind, payload) in sent_bytes {
        match *kind {
            kind::REPLY => {
                let open = call_id(payload).ok().and_then(|call| calls.get_mut(&call));
                let open = open.filter(|open| **open > 0).expect("each reply matches a pending call");
                *open -= 1;
            }
            kind::ACKNOWLEDGE => {
                let mut rest = &payload[..];
                let sum = [(); 3].map(|()| {
                    frame::take_varint(&mut rest, *kind).expect("an acknowledgement has three counts")
                });
                let sum = sum.iter().sum();
                assert!((acknowledged..=sends).contains(&sum), "{sum} of {sends} after {acknowledged}");
                acknowledged = sum;
            }
            other => panic!("a frame of kind {other:#04x} from a service"),
        }
    }
    let open: u64 = calls.values().sum();
    assert!(!is_valid || open == 0, "{open} calls have no reply");
}

/// Checks for one reply, then the items, then the end of the stream, and nothing after it.
fn check_stream(sent_bytes: &[(u8, Bytes)]) {
    let mut kinds = sent_bytes.iter().map(|(kind, _)| *kind);
    assert!(matches!(kinds.next(), Some(kind::REPLY) | None), "{sent_bytes:?}");
    let rest: Vec<_> = kinds.skip_while(|kind| *kind == kind::ITEM).collect();
    assert!(matches!(rest[..], [] | [kind::END | kind::CUT]), "{sent_bytes:?}");
}

fn call_id(payload: &Bytes) -> Result<u64, FrameError> {
    frame::take_varint(&mut &payload[..], kind::CALL)
}

// === impl Fixture ===

impl Fixture {
    fn new() -> Self {
        let runtime = runtime();
        let authority = Authority::ephemeral("fuzz").expect("an ephemeral CA is created");
        let identity = Identity::issued_by(&authority);
        let network = MemoryNetwork::new(7);
        let config = Config::local();
        let limits = Limits { calls_per_channel: 16, one_way_window: 16, ..config.limits.clone() };
        let (node, link, network) = runtime.block_on(async {
            let policy = |_: &Caller, _: &str, method: &str| match method {
                "secret" => Decision::Deny,
                _ => Decision::Allow,
            };
            let server = ShapesServer::new(ShapesService::default).authorize(policy);
            let builder = Node::builder("fuzzed").identity(identity.clone()).memory(&network);
            let node = builder.config(config).serve(server).start().await.expect("a node in memory starts");
            let endpoints = ["here", "there"].map(|name| {
                let credentials = identity.credentials(name).expect("the CA issues credentials");
                network.bind(name, credentials).expect("the name is free")
            });
            let (dialer, listener) = (endpoints[0].dialer(), endpoints[1].listener());
            let there = Address::memory("there");
            let accepted = async { listener.accept().await.expect("the listener is open").handshake().await };
            let (dialled, accepted) = tokio::join!(dialer.dial(&there, None), accepted);
            let dialler_session = dialled.expect("the dialler's handshake succeeds");
            let session = accepted.expect("the listener's handshake succeeds");
            let (path, dial, lost) = (PathKind::Host, Dial::Theirs(0), LostDials::default());
            let rank = Rank { incarnation: 1, path, dial, lost };
            (node, Arc::new(Link::new(session, rank, None)), (endpoints, dialler_session))
        });
        let endpoint = node.inner().service("fuzz.Shapes").expect("the node serves `fuzz.Shapes`");
        Self { runtime, endpoint, link, limits, _node: node, _network: network }
    }

    /// Returns the channel's result, and the bytes that the service sent.
    fn serve(&self, bytes: &[u8]) -> (Result<(), FrameError>, Bytes) {
        let caller = Caller::proven(self.link.session().peer().clone());
        // `guest` is `None`, because the caller does not act on behalf of a control client.
        let callers = ChannelCallers { caller: caller.clone(), guest: None };
        let methods = (0..self.endpoint.methods().len()).map(Some).collect();
        let sink = Sink::default();
        let sent_bytes = sink.sent_bytes.clone();
        let channel = ServedChannel {
            link: self.link.add_served_channel(),
            frames: Peer::frames(bytes, 100),
            writer: ChannelWriter::new(sink),
            caller,
            guest: None,
            agreed: Agreed {
                codec: Codec::MessagePack,
                rights: Arc::new(self.endpoint.rights(callers, methods)),
                orders: ArgumentOrders::new(),
                // The caller does not accept updates of its permissions.
                takes_news: false,
                reports_pinning: true,
                limits: self.limits.clone(),
                allowance: Allowance::USUAL,
            },
        };
        let serving = Arc::clone(&self.endpoint).serve(channel);
        let channel_result = self.runtime.block_on(async { timeout(Duration::from_secs(60), serving).await });
        let sent_bytes = sent_bytes.lock().split().freeze();
        (channel_result.expect("the channel closes at the end of the input"), sent_bytes)
    }
}
