//! The updates that have recently spent their budget. Their senders time out before that, and get the rejection
//! when they retry. A rejection reloads the document, so the node keeps this list.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::steps::too_slow;
use crate::error::Error;

/// Maximum rejections that a node remembers. It forgets the oldest.
const REJECTIONS_MAX: usize = 256;
/// How long the retries of an update are rejected without an attempt.
const REJECTION_LIFETIME: Duration = Duration::from_mins(10);

#[derive(Default)]
pub(super) struct NodeRejections(Mutex<VecDeque<Rejected>>);

/// One document's part of the list.
#[derive(Clone, Default)]
pub(crate) struct Rejections {
    pub(super) of_node: Arc<NodeRejections>,
    pub(super) name: Arc<str>,
}

/// Identifies an update that inserts.
#[derive(Clone, Copy)]
pub(super) struct Attempt {
    /// One of the clients whose blocks it adds.
    pub(super) client: u64,
    pub(super) growth: usize,
}

struct Rejected {
    name: Arc<str>,
    attempt: Attempt,
    at: Instant,
}

impl Rejections {
    pub(super) fn add_if_slow(&self, attempt: Option<Attempt>, error: &Error) {
        let Some(attempt) = attempt.filter(|_| *error == too_slow()) else { return };
        let mut all = self.of_node.0.lock();
        all.truncate(REJECTIONS_MAX - 1);
        all.push_front(Rejected { name: Arc::clone(&self.name), attempt, at: Instant::now() });
    }

    /// Whether an update with new blocks of these sorted clients is a retry. A retry has another encoding, and may have
    /// further edits.
    pub(super) fn is_retry(&self, clients: &[u64], growth: usize) -> bool {
        let all = self.of_node.0.lock();
        let mut recent = all.iter().take_while(|it| it.at.elapsed() < REJECTION_LIFETIME);
        recent.any(|it| {
            it.name == self.name
                && growth > it.attempt.growth / 2
                && clients.binary_search(&it.attempt.client).is_ok()
        })
    }
}
