//! Charges the memory budget for the items of a streaming call that wait in the node's queues.

use std::sync::Arc;

use parking_lot::Mutex;
use qmesh::{
    Failure,
    raw::{Meter, StreamDirection},
};
use qmesh_ingress::budget::{
    Account, ReplyMeter, STALLED_STREAM_BYTES,
    backlog::{OnAbort, aborted},
};

use crate::dispatch::metadata::LateTrailers;

/// Queued upload items up to this total size are part of the stream's fixed overhead.
const FREE_QUEUE_BYTES: usize = 8 << 10;

/// Charges the reply and the queued items of a streaming call.
#[derive(Debug)]
pub(super) struct StreamMeter {
    reply: Arc<ReplyMeter>,
    account: Account,
    /// The bytes of the upload that the handler has not read yet.
    unread_bytes: Mutex<usize>,
    /// `None` if the call has no upload.
    pub(super) on_abort: Option<OnAbort>,
    trailers: Option<LateTrailers>,
}

// === impl StreamMeter ===

impl StreamMeter {
    pub(super) fn new(reply: Arc<ReplyMeter>, account: Account, trailers: Option<LateTrailers>) -> Self {
        Self { reply, account, unread_bytes: Mutex::new(0), on_abort: None, trailers }
    }
}

impl Meter for StreamMeter {
    fn charge_reply(&self, bytes: usize) -> Result<(), Failure> {
        self.reply.charge_reply(bytes)
    }

    fn receive_trailers(&self, entries: Vec<(String, String)>) {
        if let Some(trailers) = &self.trailers {
            trailers.set(&entries);
        }
    }

    fn resize_items(&self, direction: StreamDirection, from: usize, to: usize) -> Result<(), Failure> {
        let resize = |from: usize, to: usize, free_bytes| {
            self.account.resize(from.saturating_sub(free_bytes), to.saturating_sub(free_bytes))
        };
        match direction {
            StreamDirection::Upload => {
                let mut unread = self.unread_bytes.lock();
                let total = *unread - from + to;
                resize(*unread, total, FREE_QUEUE_BYTES)
                    .map_err(|why| aborted(why, self.on_abort.as_ref()))?;
                *unread = total;
                Ok(())
            }
            // A `Backlog` covers this much, but learns the size of an item only when it is read.
            StreamDirection::Download => {
                resize(from, to, STALLED_STREAM_BYTES).map_err(|why| aborted(why, None))
            }
        }
    }
}
