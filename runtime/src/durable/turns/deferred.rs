//! The [deferred replies](crate::later) of a durable entity. Each leaves after the commit of the turn that has sent it.
//!
//! The turn that defers a reply commits like any other, so a repeat of its idempotency key must not run it again. It
//! stores a failure under the key, which the answer replaces.

use std::sync::Arc;

use super::{
    entity::Entity,
    held::{HeldReply, Interceptor},
    turn::{Turn, store_replies},
};
use crate::{
    call::{Failure, Reason},
    durable::{
        definition::Stored,
        idempotency::{Keeping, Once},
    },
    service::{Context, Deferred},
};

/// Ends the turn of a handler that has deferred its reply.
#[cold]
pub(super) fn finish_turn<S: Stored>(
    turn: Turn<'_>,
    state: &S,
    cx: &Context,
    (answer, reply): (Deferred, Interceptor),
    once: Option<Once>,
) {
    let entity = turn.entity;
    let once = once.map(|once| (once, turn.keeping()));
    let detail =
        "the first call with this idempotency key has taken effect, but its deferred reply has not been sent";
    let mut unanswered = Err(Failure::unknown(Reason::Unavailable, detail));
    let stored =
        once.as_ref().map(|(once, keeping)| once.finish(Some(&mut unanswered), *keeping, entity, cx));
    match turn.finish(state, None, stored.unwrap_or_default()) {
        Ok(()) => hold(entity, cx, answer, reply, once),
        Err(why) => {
            drop(answer);
            if let Some(reply) = reply.hold(&entity.gate) {
                reply.release(Err(Failure::unknown(Reason::BadReply, why)));
            }
        }
    }
}

/// Defers the call again, so that `reply` gets what `answer` responds with, and then waits for a commit.
#[cold]
pub(super) fn hold(
    entity: &Arc<Entity>,
    cx: &Context,
    answer: Deferred,
    reply: Interceptor,
    once: Option<(Once, Keeping)>,
) {
    let entity = Arc::clone(entity);
    cx.defer(Box::new(move |cx| {
        Box::pin(async move {
            answer(cx).await;
            let Some(mut reply) = reply.hold(&entity.gate).map(|reply| reply.traced(cx)) else { return };
            // Nothing waits from here on, so a caller that leaves cannot keep the answer from its key.
            let stored =
                once.map(|(once, keeping)| once.finish(HeldReply::result(&mut reply), keeping, &entity, cx));
            let mut inner = entity.inner.lock();
            if let Some(failure) = entity.gate.abandoned() {
                drop(inner);
                reply.release(Err(failure));
            } else if inner.effects.is_some() {
                // The running turn may be the one that has sent the reply.
                inner.deferred.push((reply, stored.unwrap_or_default()));
            } else {
                store_replies(&entity, &mut inner, stored.unwrap_or_default());
                entity.commit(inner, Some(reply));
            }
        })
    }));
}
