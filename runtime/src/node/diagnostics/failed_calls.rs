//! This node's calls that failed recently, after all retries.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{
    call::{Failure, Reason},
    contract::Code,
    events,
    report::FailingCalls,
    time::duration::millis,
};

/// How long an instance is listed after its last failed call.
const LISTED_FOR: Duration = Duration::from_secs(30);
/// Maximum instances with failing calls that are listed for `doctor`. The rest are omitted.
const INSTANCES_MAX: usize = 64;

/// The recent failures, keyed by the service's name and, if known, the name of the node that was called.
#[derive(Debug, Default)]
pub(crate) struct FailedCalls(Mutex<BTreeMap<(String, Option<String>), Failures>>);

#[derive(Debug)]
struct Failures {
    count: u64,
    reason: String,
    last: Instant,
}

impl FailedCalls {
    /// Records a failure of a typed client. Unlike [`record`](Self::record), this also records refusals,
    /// unknown methods and unknown codecs, because with a typed client they cannot result from a user's typo.
    pub(crate) fn record_typed(&self, service: &str, failure: &Failure) {
        if matches!(failure.reason(), Reason::UnknownMethod | Reason::UnknownCodec | Reason::Refused) {
            self.add(service, failure.endpoint(), events::why(failure.detail()));
        } else {
            self.record(service, failure);
        }
    }

    /// Records a failure, unless the caller caused it. Services that no node offers are tracked separately.
    pub(crate) fn record(&self, service: &str, failure: &Failure) {
        if failure.is_status() {
            self.record_error(service, failure.code());
            return;
        }
        let is_callers_fault = matches!(
            failure.reason(),
            Reason::NoEndpoint
                | Reason::Idle
                | Reason::Cancelled
                | Reason::UnknownMethod
                | Reason::UnknownCodec
                | Reason::BadArguments
                | Reason::TooLarge
                | Reason::Refused
                | Reason::Stale
        );
        let is_rate_limited = failure.retry_after().is_some();
        if !is_callers_fault && !is_rate_limited {
            self.add(service, failure.endpoint(), events::why(failure.detail()));
        }
    }

    /// Records a service error, if its code indicates a server fault.
    pub(crate) fn record_error(&self, service: &str, code: Option<Code>) {
        if let Some(code) = code.filter(|code| code.is_server_fault()) {
            self.add(service, None, code.as_reason());
        }
    }

    /// Records a failure that is known to be the instance's.
    pub(crate) fn add(&self, service: &str, node: Option<&str>, reason: String) {
        // `events::why` truncates a string to the maximum length for an event.
        let key = (events::why(service), node.map(events::why));
        let (mut all, last) = (self.0.lock(), Instant::now());
        all.retain(|_, known| last.duration_since(known.last) < LISTED_FOR);
        let before = all.remove(&key).map_or(0, |known| known.count);
        if all.len() < INSTANCES_MAX {
            all.insert(key, Failures { count: before + 1, reason, last });
        }
    }

    pub(crate) fn list(&self) -> Vec<FailingCalls> {
        let all = self.0.lock();
        let recent = all.iter().filter(|(_, known)| known.last.elapsed() < LISTED_FOR);
        let listed = recent.map(|((service, node), known)| FailingCalls {
            service: service.clone(),
            node: node.clone(),
            failed: known.count,
            reason: known.reason.clone(),
            last_ms: millis(known.last.elapsed()),
        });
        listed.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_counts_like_a_service_error_and_a_cancellation_does_not() {
        for (code, listed) in [(None, 0), (Some(Code::NotFound), 0), (Some(Code::Internal), 1)] {
            let calls = FailedCalls::default();
            calls.record("a.B", &Failure::unknown(Reason::Cancelled, "no pear").with_code(code));
            assert_eq!(calls.list().len(), listed, "{code:?}");
        }
    }
}
