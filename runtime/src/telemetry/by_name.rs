//! The client metrics of calls that name their method at run time, such as those of a gateway.
//!
//! External callers can send any name. So a method gets its own label only once its service has described or
//! answered it.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::RwLock;

use crate::telemetry::{
    meter::{CallMetrics, Meter},
    names::{self, MethodName},
};

/// Maximum methods that a node labels in the metrics of calls by name. Further ones count as `_OTHER`.
const LABELLED_METHODS_MAX: usize = 4096;
/// Maximum length of a service's and a method's name in such a label. Longer ones count as `_OTHER`.
const METHOD_LABEL_BYTES_MAX: usize = 256;

/// The metrics of a node's calls by name. Each [`CallMetrics`] has a single method.
#[derive(Debug)]
pub(crate) struct ByNameMetrics {
    meter: Arc<Meter>,
    /// The metrics of all other methods.
    pub(crate) other: Arc<CallMetrics>,
    known: RwLock<Known>,
}

#[derive(Debug, Default)]
struct Known {
    by_service: BTreeMap<String, BTreeMap<String, Arc<CallMetrics>>>,
    count: usize,
}

impl ByNameMetrics {
    pub(super) fn new(meter: &Arc<Meter>) -> Arc<Self> {
        let other = meter.call_metrics("", [names::OTHER], None);
        Arc::new(Self { meter: Arc::clone(meter), other, known: RwLock::default() })
    }

    /// The metrics of a method, if it has its own label.
    pub(crate) fn get(&self, name: MethodName<'_>) -> Option<Arc<CallMetrics>> {
        self.known.read().by_service.get(name.service)?.get(name.method).cloned()
    }

    /// Gives a label to a method that is known to exist, within the limits.
    pub(crate) fn add(&self, MethodName { service, method }: MethodName<'_>) -> Option<Arc<CallMetrics>> {
        let Known { by_service, count } = &mut *self.known.write();
        if *count == LABELLED_METHODS_MAX || service.len() + method.len() > METHOD_LABEL_BYTES_MAX {
            return None;
        }
        let entry = by_service.entry(service.to_owned()).or_default().entry(method.to_owned());
        Some(Arc::clone(entry.or_insert_with(|| {
            *count += 1;
            self.meter.call_metrics(service, [method], None)
        })))
    }
}
