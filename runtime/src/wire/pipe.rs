//! Connects an outgoing stream to an incoming stream within one node. Items pass as the frames that a channel
//! would carry.

use std::{future::poll_fn, pin::pin};

use crate::{
    call::Failure,
    wire::{
        frame::Chunk,
        items::{self, Incoming, IncomingEnd, Outgoing},
    },
};

/// Forwards items until either stream ends, and then ends the other stream in the same way. Both streams are
/// aborted when the future `cut` resolves.
pub(crate) async fn pass(mut from: Box<dyn Outgoing>, mut to: Incoming, cut: impl Future<Output = Failure>) {
    let mut cut = pin!(cut);
    loop {
        let frames = tokio::select! {
            biased;
            why = &mut cut => {
                from.give_up(why.clone());
                return to.fail(why);
            }
            frames = poll_fn(|cx| from.poll_frames(cx)) => frames,
            gone = to.closed() => return from.give_up(gone.unreadable.unwrap_or_else(items::stopped_reading)),
        };
        match items::take_items(&mut Chunk::of(frames.into_bytes()), &mut to).await {
            // The stream has not ended yet.
            None => {}
            Some(IncomingEnd::Ended(Ok(()))) => return to.finish(),
            Some(IncomingEnd::Ended(Err(cut)) | IncomingEnd::Lost(cut, _)) => return to.fail(cut),
            Some(IncomingEnd::Stopped(_, why)) => {
                from.give_up(why.clone().unwrap_or_else(items::stopped_reading));
                return why.map_or((), |why| to.fail(why));
            }
        }
    }
}
