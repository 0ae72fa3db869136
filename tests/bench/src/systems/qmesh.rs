//! qmesh: nodes, service actors and calls by name, with all default features.

mod compute;
#[cfg(feature = "peers")]
mod gateway;
#[cfg(feature = "peers")]
mod mirror;
mod node;
mod peer;
mod placement;
mod small_services;
mod tracing;

use std::{future::pending, marker::PhantomData, time::Duration};

use anyhow::{Context as _, Result};
use bytes::Bytes;
use qmesh::{Authority, Identity, MemoryNetwork, Node, ServiceClient as _};
use qmesh_bench_harness::{
    host::Host,
    load::{Counter, Flow, ItemsRequest, Lifetimes},
    scenarios,
    system::{Client, System, Target, Threads},
};
use tokio::runtime::Handle;

#[cfg(feature = "peers")]
pub(super) use self::gateway::{GraphQlGateway, GrpcGateway, ProtoGateway};
pub(super) use self::{
    compute::Computing,
    placement::{OneThread, Shard, Tcp, Unix, UnixWorkers, Watched, Workers},
    tracing::{Sampled, SampledInPart, Unrecorded, Unsampled},
};
use self::{
    peer::{Message, PeerClient, message},
    placement::Placement,
};

/// qmesh with one [`Placement`], which selects the threads and the transport. Calls go from a client to the
/// handler of a supervised actor.
pub(super) struct Qmesh<P>(PhantomData<P>);

/// A node, and its client of the service.
#[derive(Clone)]
pub(super) struct Caller {
    node: Node,
    peer: PeerClient,
    /// The number of services that take one-way messages.
    services: usize,
    /// The runtime that the callers share with the sessions.
    task_runtime: Handle,
}

/// Timeout for opening a stream of items.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

impl<P: Placement> System for Qmesh<P> {
    const NAME: &'static str = P::NAME;
    const THREADS: Threads = P::THREADS;
    const SCENARIOS: &'static [&'static str] = P::SCENARIOS;
    const MORE_SCENARIOS: &'static [&'static str] = P::MORE_SCENARIOS;
    type Client = Caller;

    async fn serve(host: Host) -> Result<()> {
        let builder = node::member::<P>(&format!("server-{}", host.index), host.scenario)
            .identity(node::identity(&host.certificates)?);
        let builder = match host.scenario.services() {
            1 => small_services::idle(builder, host.idle_services),
            _ => small_services::counting(builder, &host),
        };
        let node = peer::serve(builder, &host).start().await?;
        node::poll_traffic(&node, P::IS_WATCHED);
        let port = node.addresses().iter().find_map(|address| Some(address.host_and_port()?.1));
        host.ready(port.context("the node has no address with a port")?)?;
        pending().await
    }

    async fn connect(target: Target) -> Result<Caller> {
        let node = node::member::<P>(&format!("client-{}", target.index), target.scenario)
            .identity(node::identity(&target.certificates)?)
            .seeds(node::seeds(&target))
            .start()
            .await?;
        node::wait_for(&node, peer::NAME, target.addresses.len()).await?;
        node::wait_for_path(&node, P::PATH).await?;
        node::poll_traffic(&node, P::IS_WATCHED);
        let task_runtime = node.spawn(async { Handle::current() }).await?;
        Ok(Caller { peer: node.client(), services: target.scenario.services(), node, task_runtime })
    }

    async fn connect_here(host: Host) -> Result<Caller> {
        let builder = node::builder::<P>("only", host.scenario).identity(node::identity(&host.certificates)?);
        let node = peer::serve(builder, &host).start().await?;
        let task_runtime = node.spawn(async { Handle::current() }).await?;
        Ok(Caller { peer: node.client(), services: 1, node, task_runtime })
    }

    /// Services start and stop with their node. A dropped node stops immediately, without draining.
    async fn start_and_stop(lifetimes: Lifetimes) -> Result<()> {
        let identity = Identity::issued_by(&Authority::ephemeral("bench")?);
        let builder = node::builder::<P>("only", scenarios::find("local-start")?)
            .identity(identity)
            .memory(&MemoryNetwork::new(1));
        let node = small_services::with_lifetimes(builder, &lifetimes).start().await?;
        drop(node);
        Ok(())
    }
}

impl Client for Caller {
    fn task_runtime(&self) -> Handle {
        self.task_runtime.clone()
    }

    async fn call(&mut self, payload: Bytes) -> Result<Bytes> {
        Ok(self.peer.echo(payload).await?)
    }

    /// A single sender uses the same service as the calls. With several senders, each uses its own service
    /// from `small_services`.
    async fn send_all(&mut self, service: usize, mut flow: Flow) -> Result<()> {
        if self.services > 1 {
            let send = small_services::SENDERS.get(service).context("no such service")?;
            return send(self.node.clone(), flow).await;
        }
        // Pin the client to preserve message order: an unpinned client switches to a replacement session.
        let peer = self.peer.pinned();
        while let Some(bytes) = flow.next() {
            peer.tell(Message::new(*message(bytes)?)).await?;
        }
        Ok(())
    }

    async fn receive_all(&mut self, items_request: ItemsRequest, counter: &mut Counter) -> Result<()> {
        let mut items =
            self.peer.items(items_request.item_bytes, items_request.length_ms).timeout(OPEN_TIMEOUT).await?;
        while let Some(item) = items.recv().await? {
            counter.count(&item);
        }
        Ok(())
    }

    async fn open_channels(&mut self) -> Result<usize> {
        for ping in small_services::PINGS {
            ping(self.node.clone()).await?;
        }
        Ok(small_services::PINGS.len())
    }
}
