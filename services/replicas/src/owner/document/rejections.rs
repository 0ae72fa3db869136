//! The updates that have recently spent their budget. Their senders time out before that, and get the rejection
//! when they retry. A rejection reloads the document, so the node keeps this list.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

const REJECTIONS_MAX: usize = 256;
const REJECTION_LIFETIME: Duration = Duration::from_mins(10);

#[derive(Default)]
pub(super) struct NodeRejections(Mutex<VecDeque<Rejected>>);

/// One document's part of the list.
#[derive(Clone, Default)]
pub(crate) struct Rejections {
    pub(super) of_node: Arc<NodeRejections>,
    pub(super) name: Arc<str>,
}

struct Rejected {
    name: Arc<str>,
    /// One of the clients whose blocks it would have added.
    client: u64,
    growth: usize,
    at: Instant,
}

impl Rejections {
    pub(super) fn add(&self, client: u64, growth: usize) {
        let mut all = self.of_node.0.lock();
        all.truncate(REJECTIONS_MAX - 1);
        all.push_front(Rejected { name: Arc::clone(&self.name), client, growth, at: Instant::now() });
    }

    /// Whether an update with new blocks of these sorted clients is a retry. A retry has another encoding, and may have
    /// further edits.
    pub(super) fn is_retry(&self, clients: &[u64], growth: usize) -> bool {
        let all = self.of_node.0.lock();
        let mut recent = all.iter().take_while(|it| it.at.elapsed() < REJECTION_LIFETIME);
        recent.any(|it| {
            it.name == self.name && growth > it.growth / 2 && clients.binary_search(&it.client).is_ok()
        })
    }
}
