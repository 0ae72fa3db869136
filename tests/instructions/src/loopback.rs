//! Nodes that talk over QUIC on 127.0.0.1, all on one thread. Many operations are in flight at once, so that
//! the counts reflect batching.
//!
//! The sockets are real. The nodes connect in real time, and then the clock is virtual. Otherwise a slow
//! machine would count more gossip and more acknowledgements.

use std::{net::Ipv4Addr, time::Duration};

use bytes::Bytes;
use qmesh::{
    Address, Authority, Config, Identity, Node, NodeBuilder, Receiver, ServiceClient, directory::SeedSource,
};
use serde_bytes::ByteArray;
use tokio::{
    runtime::{Builder, Runtime},
    task::JoinSet,
    time,
};

/// Number of concurrent callers.
const CALLERS: u64 = 64;
/// Number of warm-up operations of each kind, so that windows and buffers reach their steady-state sizes.
const WARM_UP: u64 = 10_000;
/// The virtual clock advances by this much each time the other tasks have been polled.
const CLOCK_STEP: Duration = Duration::from_micros(50);

/// The service, with the same messages as in the comparison benchmarks.
#[qmesh::service(name = "instructions.Busy")]
trait Busy {
    #[idempotent]
    async fn echo(&self, payload: Bytes) -> Bytes;
    #[oneway]
    async fn tell(&mut self, message: ByteArray<64>);
    /// Returns the number of messages that `tell` has received since the previous call.
    async fn told(&mut self) -> u64;
    /// Streams items of 100 bytes.
    async fn items(&self, count: u64) -> Receiver<Bytes>;
}

/// The service. Counts the one-way sends that it has received.
#[derive(Debug, Default)]
struct Messages(u64);

impl Busy for Messages {
    async fn echo(&self, payload: Bytes) -> Bytes {
        payload
    }

    async fn tell(&mut self, _: ByteArray<64>) {
        self.0 += 1;
    }

    async fn told(&mut self) -> u64 {
        std::mem::take(&mut self.0)
    }

    async fn items(&self, count: u64) -> Receiver<Bytes> {
        Receiver::of((0..count).map(|_| Bytes::copy_from_slice(&[7; 100])))
    }
}

/// Nodes that serve, and a node that calls them.
#[derive(Debug)]
pub struct Loopback {
    client: BusyClient,
    _nodes: Vec<Node>,
    _clock: JoinSet<()>,
    runtime: Runtime,
}

impl Loopback {
    /// Starts one server and its caller, and warms them up by running `path`, the code to be measured.
    #[must_use]
    pub fn warmed_by(path: fn(&Self, u64)) -> Self {
        Self::with_servers(1, path)
    }

    /// Starts the servers and their caller, and warms them up with `path`.
    #[must_use]
    pub fn with_servers(servers: usize, path: fn(&Self, u64)) -> Self {
        let runtime = Builder::new_current_thread().enable_all().build().expect("the runtime builds");
        let mut clock = JoinSet::new();
        let nodes = runtime.block_on(async {
            let identity = Identity::issued_by(&Authority::ephemeral("counted").expect("the CA is created"));
            let mut nodes = vec![node("caller", &identity).start().await.expect("a node starts on any port")];
            for name in (0..servers).map(|number| format!("server-{number}")) {
                let server = node(&name, &identity).seeds(SeedSource::Addresses(nodes[0].addresses()));
                let server = server.serve(BusyServer::new(Messages::default));
                nodes.push(server.start().await.expect("a node starts on any port"));
                nodes[0].client::<BusyClient>().at(&name).told().await.expect("the nodes find each other");
            }
            time::pause();
            clock.spawn(move_clock());
            nodes
        });
        let loopback = Self { client: nodes[0].client(), _nodes: nodes, _clock: clock, runtime };
        path(&loopback, WARM_UP);
        loopback
    }

    /// Makes `count` calls of 64 bytes, from 64 callers.
    pub fn call(&self, count: u64) {
        self.runtime.block_on(async {
            let mut callers = JoinSet::new();
            for _ in 0..CALLERS {
                let (client, payload) = (self.client.clone(), Bytes::from(vec![7; 64]));
                callers.spawn(async move {
                    for _ in 0..count / CALLERS {
                        client.echo(payload.clone()).await.expect("the service answers");
                    }
                });
            }
            callers.join_all().await;
        });
    }

    /// Makes this many one-way sends of 64 bytes, and waits until the service has handled them.
    pub fn send(&self, count: u64) {
        self.runtime.block_on(async {
            let client = self.client.pinned();
            for _ in 0..count {
                client.tell(ByteArray::new([7; 64])).await.expect("the send is accepted");
            }
            assert_eq!(client.told().await, Ok(count));
        });
    }

    /// Receives this many items of a stream.
    pub fn receive(&self, count: u64) {
        self.runtime.block_on(async {
            let mut items = self.client.items(count).await.expect("the service answers");
            let mut received = 0;
            while let Some(_item) = items.recv().await.expect("the stream is complete") {
                received += 1;
            }
            assert_eq!(received, count);
        });
    }
}

/// Moves the paused clock in steps. This task never sleeps, so tokio never jumps to the next timer while
/// packets wait in a socket.
async fn move_clock() {
    loop {
        time::advance(CLOCK_STEP).await;
    }
}

/// Builds a node with Ethernet-sized packets. It retains no traces: `call_kept` measures their cost. Its
/// timeout is long, because the first call runs in real time under valgrind.
fn node(name: &str, identity: &Identity) -> NodeBuilder {
    let mut config = Config::wan();
    config.quic.channel_window = Config::lan().quic.channel_window;
    config.kept_traces_per_second = 0;
    config.call_timeout = Duration::from_secs(600);
    let any_port = Address::quic((Ipv4Addr::LOCALHOST, 0).into());
    Node::builder(name).config(config).identity(identity.clone()).listen(any_port)
}
