//! The operations on the writing half of a channel.

use std::task::{Context, Poll};

use bytes::Bytes;

use super::{
    Mux,
    channel::{Delivery, WriteEnd},
};
use crate::{ResetCode, WriteError};

impl Mux {
    pub(crate) fn poll_write(
        &mut self,
        id: u64,
        cx: &Context<'_>,
        bytes: &mut Bytes,
    ) -> Poll<Result<(), WriteError>> {
        let Some(channel) = self.channels.get_mut(&id).filter(|_| self.ended.is_none()) else {
            return self.session_error();
        };
        let outgoing = &mut channel.outgoing;
        if outgoing.end != WriteEnd::Open {
            return Poll::Ready(Err(WriteError::Ended));
        }
        if let Some(code) = outgoing.stopped {
            return Poll::Ready(Err(WriteError::Stopped(code)));
        }
        if bytes.is_empty() {
            return Poll::Ready(Ok(()));
        }
        let available_bytes = self.outbox.available_bytes(outgoing.queued);
        let length =
            bytes.len().min(usize::try_from(outgoing.credit).unwrap_or(usize::MAX)).min(available_bytes);
        if length == 0 {
            outgoing.writer = Some(cx.waker().clone());
            if available_bytes == 0 && !std::mem::replace(&mut outgoing.is_blocked, true) {
                self.outbox.blocked.insert(id);
            }
            return Poll::Pending;
        }
        let taken = u32::try_from(length).expect("the length fits in the credit");
        outgoing.credit -= taken;
        outgoing.put(bytes.split_to(length));
        self.outbox.credit -= taken;
        self.outbox.queued += length;
        self.schedule(id);
        Poll::Ready(Ok(()))
    }

    pub(crate) fn finish(&mut self, id: u64) -> Result<(), WriteError> {
        if let Some(ended) = &self.ended {
            return Err(ended.clone().into());
        }
        let channel = self.channels.get_mut(&id).filter(|channel| channel.outgoing.end == WriteEnd::Open);
        channel.ok_or(WriteError::Ended)?.outgoing.end = WriteEnd::Finishing;
        self.schedule(id);
        Ok(())
    }

    pub(crate) fn reset(&mut self, id: u64, code: ResetCode) {
        let channel = self.channels.get_mut(&id).filter(|channel| channel.outgoing.end == WriteEnd::Open);
        // Leave a stream that has already ended unchanged.
        let Some(channel) = channel else { return };
        if self.ended.is_some() {
            channel.outgoing.end = WriteEnd::Sent;
            return;
        }
        channel.outgoing.end = WriteEnd::Resetting(code);
        channel.outgoing.delivery = Delivery::Done;
        let unsent = channel.outgoing.clear();
        self.outbox.release_unsent(unsent);
        self.schedule_control(id);
        self.unblock();
    }

    pub(crate) fn poll_stopped(&mut self, id: u64, cx: &Context<'_>) -> Poll<WriteError> {
        let Some(channel) = self.channels.get_mut(&id) else { return Poll::Ready(WriteError::Ended) };
        let outgoing = &mut channel.outgoing;
        match (outgoing.stopped, &self.ended) {
            (Some(code), _) => Poll::Ready(WriteError::Stopped(code)),
            (None, _) if outgoing.end != WriteEnd::Open => Poll::Ready(WriteError::Ended),
            (None, Some(ended)) => Poll::Ready(ended.clone().into()),
            (None, None) => {
                outgoing.stop_watcher = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }

    /// Ready once the peer has received the whole stream, or delivery has become impossible.
    pub(crate) fn poll_delivered(&mut self, id: u64, cx: &Context<'_>) -> Poll<()> {
        let Some(channel) = self.channels.get_mut(&id).filter(|_| self.ended.is_none()) else {
            return Poll::Ready(());
        };
        let (outgoing, pings) = (&mut channel.outgoing, &mut self.outbox.pings);
        match outgoing.delivery {
            _ if outgoing.stopped.is_some() => return Poll::Ready(()),
            Delivery::Done => return Poll::Ready(()),
            Delivery::Unwatched if outgoing.end == WriteEnd::Sent => {
                outgoing.delivery = pings.confirm_delivery(id);
            }
            Delivery::Unwatched => outgoing.delivery = Delivery::Watched,
            Delivery::Watched | Delivery::AwaitingPong(_) => {}
        }
        outgoing.delivery_watcher = Some(cx.waker().clone());
        Poll::Pending
    }

    pub(crate) fn set_priority(&mut self, id: u64, priority: i32) {
        if let Some(channel) = self.channels.get_mut(&id) {
            channel.outgoing.priority = priority;
        }
    }

    pub(crate) fn drop_writer(&mut self, id: u64) {
        self.reset(id, ResetCode::DROPPED);
        if let Some(channel) = self.channels.get_mut(&id) {
            let outgoing = &mut channel.outgoing;
            outgoing.dropped = true;
            self.outbox.blocked.remove(&id);
            drop((outgoing.writer.take(), outgoing.stop_watcher.take(), outgoing.delivery_watcher.take()));
            if let Delivery::AwaitingPong(number) = std::mem::replace(&mut outgoing.delivery, Delivery::Done)
            {
                self.outbox.pings.deliveries.remove(&(number, id));
            }
        }
        self.remove_if_unused(id);
    }
}
