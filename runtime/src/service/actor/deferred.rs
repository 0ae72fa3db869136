//! Keeps a call open after its handler has [deferred](crate::later) the reply.

use std::{future::poll_fn, sync::Arc};

use crate::{
    call::inherited::{Allowance, Inherited},
    service::{
        Context,
        actor::{polling::poll_handler, shared_turn::wait_until_abandoned},
        inbox::parking::OccupiedSlot,
    },
    task,
};

/// Moves the call to a task that waits for its reply, and leaves `context` and `inherited` for the next call. The task has
/// what a running handler has, except the state: the slot in the queue, the hold on the key, and the spans.
#[cold]
pub(super) fn continue_call(context: &mut Context, inherited: &mut Inherited, mut slot: OccupiedSlot) {
    let next = context.for_next_call();
    let context = std::mem::replace(context, next);
    let mut inherited = std::mem::replace(inherited, Inherited::new(None, Allowance::USUAL));
    let answer = context.take_deferred().expect("the handler has deferred its reply");
    inherited.resume();
    let core = Arc::clone(context.core());
    task::spawn_in(&core.calls, async move {
        let mut answering = answer(&context);
        let mut answering = std::pin::Pin::new(&mut answering);
        tokio::select! {
            biased;
            // A panic of the encoding fails this call, and cannot have damaged the state.
            _ended = poll_fn(|cx| poll_handler(answering.as_mut(), cx, &mut inherited, &context)) => {}
            () = wait_until_abandoned(&context, Some(&mut slot)) => {}
        }
    });
}
