//! The messages of a service's actor.

use std::sync::Arc;

use tokio::sync::oneshot;

use crate::{call::Failure, service::keys::HeldKey};

#[derive(Debug)]
pub(crate) enum ServiceMessage {
    /// There are calls in the inbox.
    Work,
    /// A `&self` handler panicked that runs in a task of its own.
    Panicked,
    /// A vital task has failed.
    Failed(String),
    /// The warm-up has ended.
    Warmed(Result<(), String>),
    /// This instance has a key for which calls wait, or cannot have it. None if they wait no more.
    Claimed(Arc<str>, Option<Result<HeldKey, Failure>>),
    /// The job at the start of the service may run.
    Start,
    /// A job of this number is due, of those that run at intervals.
    Due(usize),
    /// The node shuts down, and no call is left. Runs the last job, and then tells the node.
    Stop(oneshot::Sender<()>),
}
