//! qmesh as the README shows it. Both processes run under `qmesh::run_with`, and so have the runtime and the
//! logger of `qmesh::run`.

use std::{env, future::pending, net::Ipv4Addr, time::Duration};

use anyhow::{Context as _, Result, anyhow};
use bytes::Bytes;
use qmesh::{Address, Config, Identity, Node, NodeBuilder, Program, Receiver, ServiceClient as _};
use qmesh_bench_harness::{
    certificates::Certificates,
    host::Host,
    load::{Counter, Flow, ItemsRequest},
    scenarios::Scenario,
    system::{Client, System, Target, Threads},
};
use tokio::time::{sleep, timeout};

use crate::order::Order;

/// Timeout and poll interval for the session with the server.
const SESSION_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Two programs in one directory, without any settings. They choose a Unix socket.
pub(crate) type OneHost = Qmesh<false>;
/// Two programs that use QUIC, as they do on two hosts.
pub(crate) type TwoHosts = Qmesh<true>;

/// qmesh on one of its two default paths.
pub(crate) struct Qmesh<const QUIC: bool>;

/// The contract.
#[qmesh::service(name = "bench.Shop")]
pub(crate) trait Shop {
    /// Returns the order.
    async fn place(&mut self, order: Order) -> Order;
    /// Counts the order.
    #[oneway]
    async fn record(&mut self, order: Order);
    /// Streams orders for this long.
    async fn follow(&self, item_bytes: u32, length_ms: u32) -> Result<Receiver<Order>, String>;
}

struct Orders(Counter);

/// A client, and the id of its last order.
#[derive(Clone)]
pub(crate) struct Caller {
    shop: ShopClient,
    id: u64,
}

tokio::task_local! {
    static PROGRAM: Program;
}

// === impl Qmesh ===

impl<const QUIC: bool> System for Qmesh<QUIC> {
    const NAME: &'static str = if QUIC { "qmesh-run-quic" } else { "qmesh-run" };
    const THREADS: Threads = Threads::PerCore;
    const SCENARIOS: &'static [&'static str] = crate::SCENARIOS;
    type Client = Caller;

    fn block_on<T>(main: impl Future<Output = Result<T>>) -> Result<T> {
        let mut outcome = None;
        let code = qmesh::run_with(async |program| {
            outcome = Some(Box::pin(PROGRAM.scope(program, main)).await);
            Ok(())
        });
        outcome.with_context(|| format!("the program exited early with {code:?}"))?
    }

    async fn serve(host: Host) -> Result<()> {
        let counters = host.clone();
        let shop = ShopServer::new(move || Orders(counters.counter()));
        let node = Self::start("server", &host.certificates, host.scenario, |node| node.serve(shop)).await?;
        let port = node.addresses().iter().find_map(|address| Some(address.host_and_port()?.1));
        host.ready(port.context("the node has no address with a port")?)?;
        pending().await
    }

    async fn connect(target: Target) -> Result<Caller> {
        let seed = Address::quic(target.address());
        let node =
            Self::start("client", &target.certificates, target.scenario, |node| node.seed(seed)).await?;
        let path = if QUIC { "quic" } else { "unix" };
        let connected = async {
            while !node.nodes().into_iter().filter_map(|peer| peer.path).any(|current| current == path) {
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(SESSION_TIMEOUT, connected).await.with_context(|| format!("no session over {path}"))?;
        let shop: ShopClient = node.client();
        // The first call waits until the service is discovered.
        shop.place(Order::new(0)).await?.check(0)?;
        Ok(Caller { shop, id: 0 })
    }
}

impl<const QUIC: bool> Qmesh<QUIC> {
    /// Starts the program's node, after applying `finish` to its builder.
    async fn start(
        name: &str,
        certificates: &Certificates,
        scenario: &Scenario,
        finish: impl FnOnce(NodeBuilder) -> NodeBuilder + Send,
    ) -> Result<Node> {
        // The default data directory is in the working directory.
        env::set_current_dir(certificates.folder())?;
        let remote = QUIC.then(|| as_on_its_own_host(name, scenario)).transpose()?;
        let program = PROGRAM.with(Program::clone);
        Ok(Box::pin(program.start(|default| finish(remote.unwrap_or(default)))).await?)
    }
}

/// Returns a builder with the settings that take effect between two hosts: no Unix socket,
/// and packets that fit an Ethernet frame.
fn as_on_its_own_host(name: &str, scenario: &Scenario) -> Result<NodeBuilder> {
    let mut config = Config::lan();
    config.quic.mtu_max = scenario.mtu.unwrap_or(config.quic.mtu_max);
    let address = Address::quic((Ipv4Addr::LOCALHOST, 0).into());
    Ok(Node::builder(name).identity(Identity::dev(".qmesh")?).config(config).listen(address))
}

// === impl Orders ===

impl Shop for Orders {
    async fn place(&mut self, order: Order) -> Order {
        order
    }

    async fn record(&mut self, order: Order) {
        self.0.count(&order.id.to_le_bytes());
    }

    async fn follow(&self, item_bytes: u32, length_ms: u32) -> Result<Receiver<Order>, String> {
        let flow = ItemsRequest { item_bytes, length_ms }.flow().map_err(|error| error.to_string())?;
        Ok(Receiver::of(Order::for_each_of(flow)))
    }
}

// === impl Caller ===

impl Client for Caller {
    async fn call(&mut self, payload: Bytes) -> Result<Bytes> {
        self.id += 1;
        self.shop.place(Order::new(self.id)).await?.check(self.id)?;
        Ok(payload)
    }

    async fn send_all(&mut self, _: usize, flow: Flow) -> Result<()> {
        // Only a pinned client preserves the order of sends.
        let shop = self.shop.pinned();
        for order in Order::for_each_of(flow) {
            shop.record(order).await?;
        }
        Ok(())
    }

    async fn receive_all(&mut self, request: ItemsRequest, counter: &mut Counter) -> Result<()> {
        let orders = self.shop.follow(request.item_bytes, request.length_ms).await;
        let mut orders = orders.map_err(|error| anyhow!("{error}"))?;
        while let Some(order) = orders.recv().await? {
            counter.count(&order.id.to_le_bytes());
        }
        Ok(())
    }
}
