//! Lets a raw caller account for the data of its call that waits in the node's queues.

use std::{fmt, sync::Arc};

use crate::call::Failure;

/// Accounts for the memory of one call. See [`RawClient::call_metered`](crate::raw::RawClient::call_metered).
///
/// The methods run on the task that produces the data, possibly under a lock. They must not block or call the
/// node.
pub trait Meter: fmt::Debug + Send + Sync + 'static {
    /// Called with the size of a reply before it is queued for the caller.
    ///
    /// # Errors
    /// The reply is dropped, and the call fails with this failure. It is not retried, and does not count
    /// against the instance.
    fn charge_reply(&self, bytes: usize) -> Result<(), Failure>;

    /// Called when a charge for unread items changes from `from` to `to` bytes. A stream may have several
    /// charges, each of which starts and ends at 0. An upload stays charged until its handler has read it,
    /// also on another node. By default, items are not charged.
    ///
    /// # Errors
    /// The charge stays unchanged, and the stream is aborted with this failure. Shrinking must not fail.
    fn resize_items(&self, _direction: StreamDirection, _from: usize, _to: usize) -> Result<(), Failure> {
        Ok(())
    }

    /// Called with the [trailers that end the response stream](crate::Context::stream_trailers), before the stream
    /// yields its end. They are not queued, so by default they are dropped.
    fn receive_trailers(&self, _trailers: Vec<(String, String)>) {}
}

/// Unread items that a meter accounts for. Dropping the charge releases them.
#[derive(Debug)]
pub(crate) struct Charge {
    meter: Arc<dyn Meter>,
    direction: StreamDirection,
    bytes: usize,
}

/// Identifies one of the two streams of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamDirection {
    /// From the caller to the service.
    Upload,
    /// From the service to the caller.
    Download,
}

// === impl Charge ===

impl Charge {
    pub(crate) const fn empty(meter: Arc<dyn Meter>, direction: StreamDirection) -> Self {
        Self { meter, direction, bytes: 0 }
    }

    /// Changes the size of the charge.
    ///
    /// # Errors
    /// The meter has rejected the growth.
    pub(crate) fn resize(&mut self, bytes: usize) -> Result<(), Failure> {
        self.meter.resize_items(self.direction, self.bytes, bytes)?;
        self.bytes = bytes;
        Ok(())
    }

    /// Lowers the charge to at most `bytes`.
    pub(crate) fn shrink_to(&mut self, bytes: usize) {
        if bytes < self.bytes {
            // A meter must not reject shrinking.
            drop(self.resize(bytes));
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}
