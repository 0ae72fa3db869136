//! Tells which other nodes have to keep their part of a trace that has become notable here.

use std::collections::BTreeMap;

use opentelemetry::trace::TraceId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::{Recorder, fair::Class};
use crate::telemetry::names;

/// Maximum traces that wait to be announced, and that one request may name.
const UNSHARED_MAX: usize = 1024;
/// From this many waiting traces, only the first of each class is added.
const UNSHARED_OF_ANY_CLASS_MAX: usize = UNSHARED_MAX / 2;

/// A trace that a peer retains, with the class under which it does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeptTrace {
    trace: String,
    group: u64,
    shape: u64,
}

/// The notable traces that the peers have not heard of.
#[derive(Debug, Default)]
pub(super) struct Unshared {
    traces: Mutex<Vec<(TraceId, Class)>>,
    added: Notify,
}

impl Unshared {
    pub(super) fn add(&self, trace: TraceId, class: Class) {
        let mut traces = self.traces.lock();
        let is_rare = || traces.len() < UNSHARED_MAX && traces.iter().all(|(_, other)| *other != class);
        if traces.len() < UNSHARED_OF_ANY_CLASS_MAX || is_rare() {
            traces.push((trace, class));
            self.added.notify_one();
        }
    }
}

impl Recorder {
    /// Waits until [`take_unshared`](Self::take_unshared) may have something.
    pub(crate) async fn has_unshared(&self) {
        self.unshared.added.notified().await;
    }

    /// Returns the traces that have become notable, by the names of the nodes that they have reached from here.
    pub(crate) fn take_unshared(&self) -> BTreeMap<String, Vec<KeptTrace>> {
        let unshared = std::mem::take(&mut *self.unshared.traces.lock());
        let (store, mut by_peer) = (self.store.lock(), BTreeMap::<_, Vec<_>>::new());
        for (trace, first_class) in unshared {
            let Some(stored) = store.get(trace) else { continue };
            let Class { group, shape } = stored.class.unwrap_or(first_class);
            let kept = KeptTrace { trace: trace.to_string(), group, shape };
            for span in &stored.spans {
                let Some(peer) = span.text(names::PEER) else { continue };
                let traces = by_peer.entry(peer).or_default();
                if traces.last() != Some(&kept) {
                    traces.push(kept.clone());
                }
            }
        }
        by_peer
    }

    /// Retains this node's part of a peer's notable traces, also if its spans have yet to end.
    pub(crate) fn keep(&self, traces: &[KeptTrace]) {
        for KeptTrace { trace, group, shape } in traces.iter().take(UNSHARED_MAX) {
            if let Ok(trace) = u128::from_str_radix(trace, 16) {
                self.add(trace.into(), None, Some(Class { group: *group, shape: *shape }));
            }
        }
    }
}
