//! The operations on the reading half of a channel.

use std::task::{Context, Poll};

use bytes::BytesMut;

use super::{
    Mux,
    channel::{ReadHalf, StreamEnd},
};
use crate::{ReadError, ResetCode};

impl Mux {
    pub(crate) fn poll_read(
        &mut self,
        id: u64,
        cx: &Context<'_>,
        buffer: &mut BytesMut,
        limit: usize,
    ) -> Poll<Result<usize, ReadError>> {
        let Some(channel) = self.channels.get_mut(&id) else { return self.session_error() };
        let incoming = &mut channel.incoming;
        if incoming.stopped {
            return Poll::Ready(Err(ReadError::Stopped));
        }
        let read = incoming.take(buffer, limit);
        if read > 0 {
            incoming.ungranted += u32::try_from(read).expect("a read fits in the window");
            let has_pending_control = incoming.has_credit_to_grant(self.ours.channel_window);
            self.inbox.record_released(read);
            if has_pending_control {
                self.schedule_control(id);
            }
            return Poll::Ready(Ok(read));
        }
        match (incoming.end, &self.ended) {
            (Some(StreamEnd::Finished), _) => Poll::Ready(Ok(0)),
            (Some(StreamEnd::Reset(code)), _) => Poll::Ready(Err(ReadError::Reset(code))),
            (None, Some(ended)) => Poll::Ready(Err(ended.clone().into())),
            (None, None) => {
                incoming.reader = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }

    pub(crate) fn stop(&mut self, id: u64, code: ResetCode) {
        let Some(channel) = self.channels.get_mut(&id) else { return };
        let incoming = &mut channel.incoming;
        if incoming.stopped {
            return;
        }
        incoming.stopped = true;
        let (unread, has_ended) = (incoming.clear(), incoming.end.is_some());
        if !has_ended {
            incoming.stop = Some(code);
        }
        self.inbox.record_released(unread);
        if !has_ended && self.ended.is_none() {
            self.schedule_control(id);
        }
    }

    pub(crate) fn drop_reader(&mut self, id: u64) {
        self.stop(id, ResetCode::DROPPED);
        if let Some(channel) = self.channels.get_mut(&id) {
            channel.incoming.dropped = true;
            channel.incoming.reader = None;
        }
        self.remove_if_unused(id);
    }
}

// === impl ReadHalf ===

impl ReadHalf {
    /// Whether to send the peer new credit. Credit is granted in steps of half a window.
    pub(super) fn has_credit_to_grant(&self, window: u32) -> bool {
        let is_reading = self.end.is_none() && !self.stopped;
        is_reading && self.ungranted > 0 && self.ungranted >= window.div_ceil(2)
    }
}
