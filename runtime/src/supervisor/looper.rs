//! An actor that runs a long-lived future (a *loop*), such as a listener, a session, a channel, gossip, or
//! the seed dialler.
//!
//! The actor fails when the loop fails, exits when the loop exits, and drops the loop when it is stopped.
//! Bytes flow through the loop, never through the actor's queue.

use std::panic::AssertUnwindSafe;

use futures_util::{FutureExt, future::BoxFuture};
use ractor::{Actor, ActorProcessingErr, ActorRef};

use crate::{
    supervisor::Spawn,
    task::{self, Executor, Owned},
};

/// A loop. It returns `Ok` when it is done, and `Err` when it should be restarted.
pub(crate) type Work = BoxFuture<'static, Result<(), String>>;

struct Looper;

/// The loop has exited.
#[derive(Debug)]
struct LoopEnded(Result<(), String>);

/// A loop, and the executor that runs it.
struct LooperArguments {
    executor: Executor,
    work: Work,
}

impl Actor for Looper {
    type Msg = LoopEnded;
    type State = Owned;
    type Arguments = LooperArguments;

    async fn pre_start(
        &self,
        myself: ActorRef<LoopEnded>,
        LooperArguments { executor, work }: LooperArguments,
    ) -> Result<Owned, ActorProcessingErr> {
        Ok(task::spawn_at(&executor, async move {
            let result = AssertUnwindSafe(work).catch_unwind().await;
            let result = result.unwrap_or_else(|_panic| Err("it panicked".to_owned()));
            // Ignore a send error, since the actor may have been stopped.
            drop(myself.cast(LoopEnded(result)));
        }))
    }

    async fn handle(
        &self,
        myself: ActorRef<LoopEnded>,
        LoopEnded(result): LoopEnded,
        _: &mut Owned,
    ) -> Result<(), ActorProcessingErr> {
        result?;
        myself.stop(None);
        Ok(())
    }
}

/// Returns the function that starts a looper actor. On each start and restart, it calls `work` to create a
/// new loop, and runs that loop on `executor`.
pub(crate) fn looper(executor: Executor, work: impl Fn() -> Work + Send + Sync + 'static) -> Spawn {
    Box::new(move |supervisor| {
        let arguments = LooperArguments { executor: executor.clone(), work: work() };
        Box::pin(
            async move { Ok(Actor::spawn_linked(None, Looper, arguments, supervisor).await?.0.get_cell()) },
        )
    })
}
