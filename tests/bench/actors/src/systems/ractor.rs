//! The counting actor in ractor.

use anyhow::{Result, bail};
use ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort, concurrency::JoinHandle, rpc::CallResult};

use crate::{library::Library, scenario::TIMER_DELAY};

struct Counter;

#[derive(Default)]
struct Count {
    total: u64,
    awaited: Option<(u64, RpcReplyPort<u64>)>,
}

enum Message {
    Add(RpcReplyPort<u64>),
    Count,
    Step(u64),
    SetTimers(u64),
    WaitFor(u64, RpcReplyPort<u64>),
}

pub(super) struct Ractor {
    counter: ActorRef<Message>,
    all: Vec<(ActorRef<Message>, JoinHandle<()>)>,
}

async fn call(actor: &ActorRef<Message>, message: impl FnOnce(RpcReplyPort<u64>) -> Message) -> Result<u64> {
    match actor.call(message, None).await? {
        CallResult::Success(total) => Ok(total),
        CallResult::Timeout | CallResult::SenderError => bail!("the actor did not answer"),
    }
}

// === impl Counter ===

impl Actor for Counter {
    type Msg = Message;
    type State = Count;
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<Message>, (): ()) -> Result<Count, ActorProcessingErr> {
        Ok(Count::default())
    }

    async fn handle(
        &self,
        myself: ActorRef<Message>,
        message: Message,
        count: &mut Count,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            Message::Add(reply) => {
                count.total += 1;
                reply.send(count.total)?;
            }
            Message::Count => count.total += 1,
            Message::Step(left) => {
                count.total += 1;
                if left > 1 {
                    myself.cast(Message::Step(left - 1))?;
                }
            }
            Message::SetTimers(timers) => {
                for _ in 0..timers {
                    drop(myself.send_after(TIMER_DELAY, || Message::Count));
                }
            }
            Message::WaitFor(total, reply) => count.awaited = Some((total, reply)),
        }
        if let Some((_, reply)) = count.awaited.take_if(|(total, _)| *total <= count.total) {
            reply.send(count.total)?;
        }
        Ok(())
    }
}

// === impl Ractor ===

impl Library for Ractor {
    const HAS_BOUNDED_QUEUE: bool = false;

    async fn start() -> Result<Self> {
        let (counter, task) = Actor::spawn(None, Counter, ()).await?;
        Ok(Self { counter: counter.clone(), all: vec![(counter, task)] })
    }

    async fn call(&self) -> Result<u64> {
        call(&self.counter, Message::Add).await
    }

    async fn send(&self) -> Result<()> {
        Ok(self.counter.cast(Message::Count)?)
    }

    async fn start_chain(&self, turns: u64) -> Result<()> {
        Ok(self.counter.cast(Message::Step(turns))?)
    }

    async fn set_timers(&self, timers: u64) -> Result<()> {
        Ok(self.counter.cast(Message::SetTimers(timers))?)
    }

    async fn wait_for(&self, total: u64) -> Result<u64> {
        call(&self.counter, |reply| Message::WaitFor(total, reply)).await
    }

    async fn call_new(&mut self, _: u64) -> Result<u64> {
        let (actor, _) = self.all.push_mut(Actor::spawn(None, Counter, ()).await?);
        call(actor, Message::Add).await
    }

    async fn stop(self) -> Result<()> {
        self.all.iter().for_each(|(actor, _)| actor.stop(None));
        for (_, task) in self.all {
            task.await?;
        }
        Ok(())
    }
}
