//! Lets a raw caller account for the data of its call that waits in the node's queues.

use std::fmt;

use crate::call::Failure;

/// Accounts for the memory of one call. See [`RawClient::call_metered`](crate::raw::RawClient::call_metered).
///
/// The methods run on the task that produces the data, possibly under a lock. They must not block or call the
/// node.
pub trait Meter: fmt::Debug + Send + Sync + 'static {
    /// Called with the size of a reply before it is queued for the caller. The reply of a remote method with
    /// streams is not reported.
    ///
    /// # Errors
    /// The reply is dropped, and the call fails with this failure. It is not retried, and does not count
    /// against the instance.
    fn charge_reply(&self, bytes: usize) -> Result<(), Failure>;

    /// Called with the size of a batch of items before it is queued between the caller and a local handler.
    /// The result is dropped once the batch has been read. By default, items are not charged.
    ///
    /// # Errors
    /// The stream is aborted with this failure.
    fn charge_items(&self, _direction: StreamDirection, _bytes: usize) -> Result<Charge, Failure> {
        Ok(None)
    }
}

/// A guard that releases memory when it is dropped, or `None` if nothing was charged.
pub type Charge = Option<Box<dyn fmt::Debug + Send>>;

/// Identifies one of the two streams of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamDirection {
    /// From the caller to the service.
    Upload,
    /// From the service to the caller.
    Download,
}
