//! A node's connection to the layer: its tracer for the program's spans, and its view of the stored records.

use std::{
    cmp::Reverse,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;

use super::{
    audience::may_read_everything,
    record::{self, Record},
    store::LogStore,
};
use crate::{
    report::{LogFilter, LogPage, SpanInfo},
    telemetry::{recorder::MayRead, tracer::Tracer},
};

/// Maximum memory of the records in one response. Escaped as JSON, they still fit into a node's response.
const ANSWER_BYTES_MAX: usize = 300 * 1024;

/// The records and the nodes of a process.
#[derive(Debug)]
pub(super) struct ProcessLog {
    pub(super) store: Mutex<LogStore>,
    /// In the order of their start.
    nodes: Mutex<Vec<Weak<NodeLog>>>,
}

/// The log of one node.
pub(crate) struct NodeLog {
    process: Arc<ProcessLog>,
    pub(super) name: Arc<str>,
    pub(super) tracer: Option<Arc<Tracer>>,
    /// Whether the node records the program's fields and events.
    pub(super) records_causes: bool,
}

impl ProcessLog {
    pub(super) const fn new(store: LogStore) -> Self {
        Self { store: Mutex::new(store), nodes: Mutex::new(Vec::new()) }
    }

    pub(super) fn add_node(
        self: &Arc<Self>,
        name: &str,
        tracer: Option<Arc<Tracer>>,
        records_causes: bool,
    ) -> Arc<NodeLog> {
        let node = Arc::new(NodeLog { process: Arc::clone(self), name: name.into(), tracer, records_causes });
        let mut nodes = self.nodes.lock();
        nodes.retain(|node| node.strong_count() > 0);
        nodes.push(Arc::downgrade(&node));
        node
    }

    /// The node that has started last. It reports whatever happens outside handlers.
    pub(super) fn default_node(&self) -> Option<Arc<NodeLog>> {
        self.nodes.lock().iter().rev().find_map(Weak::upgrade)
    }
}

impl NodeLog {
    /// The latest matching records after a sequence number. `may_read(None)` stands for all services.
    pub(crate) fn page(&self, filter: &LogFilter, after: u64, may_read: MayRead<'_>) -> LogPage {
        self.search(filter, after, &|record| record.may_match(filter), may_read)
    }

    /// Adds the records of handlers that were not recorded to the `spans` of the traces with this id prefix.
    pub(crate) fn with_late_events(
        &self,
        mut spans: Vec<SpanInfo>,
        prefix: &str,
        may_read: MayRead<'_>,
    ) -> Vec<SpanInfo> {
        let filter = LogFilter { trace: Some(prefix.to_owned()), ..LogFilter::default() };
        let recorded = spans.len();
        let may_read = |service: Option<&str>| {
            if service.is_some() { may_read(service) } else { may_read_everything(may_read) }
        };
        for record in self.search(&filter, 0, &|record| record.is_late, &may_read).records {
            spans.push(record::event_span(record, &spans[..recorded]));
        }
        spans
    }

    /// Only `is_candidate` runs while the store is locked.
    fn search(
        &self,
        filter: &LogFilter,
        after: u64,
        is_candidate: &dyn Fn(&Record) -> bool,
        may_read: MayRead<'_>,
    ) -> LogPage {
        let is_default = self.process.default_node().is_some_and(|node| std::ptr::eq(&*node, self));
        let is_own = |record: &Record| record.origin.node.as_ref().map_or(is_default, |it| *it == self.name);
        let store = self.process.store.lock();
        let mut found = store.after(after, &|record| is_own(record) && is_candidate(record));
        let mut page = LogPage { cursor: store.last_seq(), ..LogPage::default() };
        drop(store);

        let text = filter.text.as_ref().map(|text| text.to_lowercase());
        found.retain(|record| {
            if filter.trace.as_deref().is_some_and(|prefix| !record.is_in_trace(prefix)) {
                return false;
            }
            // This comes before the search for the text, which would reveal a withheld record.
            let is_readable = record.audience.includes(may_read, record.origin.service.as_deref());
            page.has_withheld |= !is_readable;
            is_readable && text.as_deref().is_none_or(|text| record.mentions(text))
        });
        found.sort_by_key(|record| Reverse(record.seq));
        let mut bytes = 0;
        for record in found.iter().take(filter.max as usize) {
            bytes += record.bytes();
            if bytes > ANSWER_BYTES_MAX {
                break;
            }
            page.records.push(record.report(&self.name));
        }
        page.records.reverse();
        page.omitted = (found.len() - page.records.len()) as u64;
        page
    }
}

impl_debug!(NodeLog, it => { name: it.name });
