//! The counting actor as a qmesh service. A new actor is an entity.

use anyhow::Result;
use qmesh::{Authority, Later, MemoryNetwork, ReplyTo, prelude::*};

use crate::{library::Library, scenario::TIMER_DELAY};

/// The name of the service that has a counter for each key.
const PER_KEY: &str = "bench.Counters";

#[qmesh::service(name = "bench.Counter")]
trait Counter {
    async fn add(&mut self) -> u64;
    #[oneway]
    async fn count(&mut self);
    #[oneway]
    async fn start_chain(&mut self, cx: &Context, turns: u64);
    #[oneway]
    async fn set_timers(&mut self, cx: &Context, timers: u64);
    async fn wait_for(&mut self, total: u64) -> Later<u64>;
}

#[derive(Default)]
struct Count {
    total: u64,
    awaited: Option<(u64, ReplyTo<u64>)>,
}

pub(super) struct Qmesh {
    node: Node,
    counter: CounterClient,
    per_key: CounterClient,
}

// === impl Count ===

impl Counter for Count {
    async fn add(&mut self) -> u64 {
        self.add_one();
        self.total
    }

    async fn count(&mut self) {
        self.add_one();
    }

    async fn start_chain(&mut self, cx: &Context, turns: u64) {
        self.step(cx, turns);
    }

    async fn set_timers(&mut self, cx: &Context, timers: u64) {
        for _ in 0..timers {
            cx.myself(self).after(TIMER_DELAY, Self::expire).detach();
        }
    }

    async fn wait_for(&mut self, total: u64) -> Later<u64> {
        let (reply, later) = qmesh::later();
        self.awaited = Some((total, reply));
        self.reply_if_reached();
        later
    }
}

impl Count {
    fn step(&mut self, cx: &Context, left: u64) {
        self.add_one();
        if left > 1 {
            cx.myself(self).tell(Self::step, left - 1).expect("the actor is running");
        }
    }

    fn expire(&mut self, _: &Context) {
        self.add_one();
    }

    fn add_one(&mut self) {
        self.total += 1;
        self.reply_if_reached();
    }

    fn reply_if_reached(&mut self) {
        if let Some((_, reply)) = self.awaited.take_if(|(total, _)| *total <= self.total) {
            reply.send(self.total).expect("the caller waits");
        }
    }
}

// === impl Qmesh ===

impl Library for Qmesh {
    const HAS_BOUNDED_QUEUE: bool = true;

    async fn start() -> Result<Self> {
        // A node without sockets has no peers to discover before it activates entities.
        let node = Node::builder("only")
            .identity(Identity::issued_by(&Authority::ephemeral("bench")?))
            .memory(&MemoryNetwork::new(1))
            .serve(CounterServer::new(Count::default))
            .serve(CounterServer::per_key(|_| Count::default()).named(PER_KEY))
            .start()
            .await?;
        let (counter, per_key): (CounterClient, CounterClient) = (node.client(), node.client_named(PER_KEY));
        counter.wait_for(0_u64).await?;
        per_key.by_key("first").wait_for(0_u64).await?;
        Ok(Self { node, counter, per_key })
    }

    async fn call(&self) -> Result<u64> {
        Ok(self.counter.add().await?)
    }

    async fn send(&self) -> Result<()> {
        Ok(self.counter.count().await?)
    }

    async fn start_chain(&self, turns: u64) -> Result<()> {
        Ok(self.counter.start_chain(turns).await?)
    }

    async fn set_timers(&self, timers: u64) -> Result<()> {
        Ok(self.counter.set_timers(timers).await?)
    }

    async fn wait_for(&self, total: u64) -> Result<u64> {
        Ok(self.counter.wait_for(total).await?)
    }

    async fn call_new(&mut self, number: u64) -> Result<u64> {
        Ok(self.per_key.by_key(&number.to_string()).add().await?)
    }

    async fn stop(self) -> Result<()> {
        self.node.shutdown().await;
        Ok(())
    }
}
