//! The counting actor in kameo.

use anyhow::Result;
use kameo::{error::Infallible, prelude::*};

use crate::{library::Library, scenario::TIMER_DELAY};

#[derive(Default)]
struct Count {
    total: u64,
    awaited: Option<(u64, ReplySender<u64>)>,
}

/// Used for calls, sends and timers.
struct Add;
struct Step(u64);
struct SetTimers(u64);
struct WaitFor(u64);

pub(super) struct Kameo {
    counter: ActorRef<Count>,
    all: Vec<ActorRef<Count>>,
}

// === impl Count ===

impl Count {
    fn add_one(&mut self) {
        self.total += 1;
        self.reply_if_reached();
    }

    fn reply_if_reached(&mut self) {
        if let Some((_, reply)) = self.awaited.take_if(|(total, _)| *total <= self.total) {
            reply.send(self.total);
        }
    }
}

impl Actor for Count {
    type Args = ();
    type Error = Infallible;

    async fn on_start((): (), _: ActorRef<Self>) -> Result<Self, Infallible> {
        Ok(Self::default())
    }
}

impl Message<Add> for Count {
    type Reply = u64;

    async fn handle(&mut self, _: Add, _: &mut Context<Self, u64>) -> u64 {
        self.add_one();
        self.total
    }
}

impl Message<Step> for Count {
    type Reply = ();

    async fn handle(&mut self, Step(left): Step, cx: &mut Context<Self, ()>) {
        self.add_one();
        if left > 1 {
            cx.actor_ref().tell(Step(left - 1)).try_send().expect("the queue has room");
        }
    }
}

impl Message<SetTimers> for Count {
    type Reply = ();

    async fn handle(&mut self, SetTimers(timers): SetTimers, cx: &mut Context<Self, ()>) {
        for _ in 0..timers {
            drop(cx.actor_ref().tell(Add).send_after(TIMER_DELAY));
        }
    }
}

impl Message<WaitFor> for Count {
    type Reply = DelegatedReply<u64>;

    async fn handle(&mut self, WaitFor(total): WaitFor, cx: &mut Context<Self, Self::Reply>) -> Self::Reply {
        let (delegated, reply) = cx.reply_sender();
        self.awaited = reply.map(|reply| (total, reply));
        self.reply_if_reached();
        delegated
    }
}

// === impl Kameo ===

impl Library for Kameo {
    const HAS_BOUNDED_QUEUE: bool = true;

    async fn start() -> Result<Self> {
        let counter = Count::spawn(());
        counter.wait_for_startup().await;
        Ok(Self { counter: counter.clone(), all: vec![counter] })
    }

    async fn call(&self) -> Result<u64> {
        Ok(self.counter.ask(Add).send().await?)
    }

    async fn send(&self) -> Result<()> {
        Ok(self.counter.tell(Add).send().await?)
    }

    async fn start_chain(&self, turns: u64) -> Result<()> {
        Ok(self.counter.tell(Step(turns)).send().await?)
    }

    async fn set_timers(&self, timers: u64) -> Result<()> {
        Ok(self.counter.tell(SetTimers(timers)).send().await?)
    }

    async fn wait_for(&self, total: u64) -> Result<u64> {
        Ok(self.counter.ask(WaitFor(total)).send().await?)
    }

    async fn call_new(&mut self, _: u64) -> Result<u64> {
        Ok(self.all.push_mut(Count::spawn(())).ask(Add).send().await?)
    }

    async fn stop(self) -> Result<()> {
        self.all.iter().for_each(ActorRef::kill);
        for actor in self.all {
            actor.wait_for_shutdown().await;
        }
        Ok(())
    }
}
