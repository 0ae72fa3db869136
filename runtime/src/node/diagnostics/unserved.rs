//! Services that this node's program calls and that no node offers.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a service is listed after a call has found no endpoint.
const LISTED_FOR: Duration = Duration::from_mins(1);
/// Maximum services without endpoints to track. The rest are omitted.
const SERVICES_MAX: usize = 64;

/// The services for which calls have found no endpoint.
#[derive(Debug, Default)]
pub(crate) struct UnservedCalls(Mutex<BTreeMap<String, MissedService>>);

/// A service for which calls have found no endpoint.
#[derive(Debug)]
struct MissedService {
    last: Instant,
    /// The services of this node that called it.
    callers: BTreeSet<String>,
}

impl UnservedCalls {
    /// Records that a call found no endpoint of this service. `caller` is the service whose handler
    /// made the call, if one did.
    pub(crate) fn record(&self, service: &str, caller: Option<&str>) {
        let (mut missed, now, caller) = (self.0.lock(), Instant::now(), caller.map(str::to_owned));
        if let Some(known) = missed.get_mut(service) {
            known.last = now;
            known.callers.extend(caller);
            return;
        }
        missed.retain(|_, known| now.duration_since(known.last) < LISTED_FOR);
        if missed.len() < SERVICES_MAX {
            let callers = caller.into_iter().collect();
            missed.insert(service.to_owned(), MissedService { last: now, callers });
        }
    }

    /// Returns the services that recently had no endpoint, each with the services that called it. Some may
    /// have an endpoint by now.
    pub(crate) fn list(&self) -> BTreeMap<String, Vec<String>> {
        let missed = self.0.lock();
        let recent = missed.iter().filter(|(_, known)| known.last.elapsed() < LISTED_FOR);
        recent.map(|(service, known)| (service.clone(), known.callers.iter().cloned().collect())).collect()
    }
}
