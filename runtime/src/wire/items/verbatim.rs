//! Pass-through streams of encoded items. Each item is the payload of one frame.

use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::stream;

use super::{
    decoding::Incoming,
    encoding::{ItemFrames, Outgoing, WRITE_BYTES, too_large},
};
use crate::{
    call::{Failure, Reason, stream::Receiver},
    wire::frame::{self, Chunk, RawFrame, kind},
};

struct VerbatimStream {
    receiver: Receiver<Bytes>,
    /// Maximum item size in bytes.
    limit: usize,
}

/// Sends the items of `receiver` as they are. Each may have `limit` bytes at most.
pub(crate) fn outgoing(receiver: Receiver<Bytes>, limit: usize) -> Box<dyn Outgoing> {
    Box::new(VerbatimStream { receiver, limit })
}

/// Receives items as they are.
pub(crate) fn incoming(unreadable: Reason) -> (Incoming, Receiver<Bytes>) {
    let (incoming, mut runs) = Incoming::new(unreadable);
    let (mut run, mut charge) = (Chunk::default(), None);
    let items = stream::poll_fn(move |cx| {
        loop {
            if let Some(RawFrame { payload, .. }) = run.next() {
                return Poll::Ready(Some(Ok(run.bytes.slice(payload))));
            }
            // Free the memory now, because the next run (the items of one read) may not arrive for a long
            // time.
            run = Chunk::default();
            drop(charge.take());
            let Some(next) = ready!(runs.poll_recv(cx))? else { return Poll::Ready(None) };
            (run, charge) = (Chunk::of(next.bytes), next.charge);
        }
    });
    (incoming, Receiver::of_source(Box::pin(items)))
}

// === impl VerbatimStream ===

impl Outgoing for VerbatimStream {
    fn poll_frames(&mut self, cx: &mut Context<'_>) -> Poll<ItemFrames> {
        let mut out = Vec::new();
        let uncopied = loop {
            let item = match self.receiver.poll_recv(cx) {
                Poll::Ready(Ok(Some(item))) => item,
                Poll::Ready(end) => return Poll::Ready(ItemFrames::last(out, end.err().as_ref())),
                Poll::Pending if out.is_empty() => return Poll::Pending,
                Poll::Pending => break Bytes::new(),
            };
            if item.len() > self.limit {
                return Poll::Ready(ItemFrames::last(out, Some(&too_large(item.len(), self.limit))));
            }
            out.extend_from_slice(&frame::header(kind::ITEM, item.len()));
            if out.len() + item.len() >= WRITE_BYTES {
                break item;
            }
            out.extend_from_slice(&item);
        };
        Poll::Ready(ItemFrames { pieces: [out.into(), uncopied], is_last: false })
    }

    fn give_up(self: Box<Self>, why: Failure) {
        self.receiver.give_up(why);
    }
}
