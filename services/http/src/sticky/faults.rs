//! Decides whether a session's failing status is evidence against its instance.
//!
//! Outlier detection assumes that all instances get the same traffic, and sessions do not. One user on a broken path
//! would eject a healthy instance, and end all its sessions. A failure therefore counts only if its path works for
//! others, and another session was the last to fail.

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    time::Duration,
};

use http::request::Parts;
use parking_lot::Mutex;
use qmesh_ingress::admission::route_of;
use tokio::time::Instant;

/// A path works if it has succeeded within this time.
const SUCCESS_TTL: Duration = Duration::from_secs(10);
/// The paths that a node remembers, for all services. Those with the same slot replace each other.
const SLOTS: usize = 1024;

/// The paths that have succeeded lately, by their hash.
pub(crate) struct SessionFaults(Mutex<Vec<Option<WorkingPath>>>);

#[derive(Clone, Copy)]
struct WorkingPath {
    hash: u64,
    succeeded_at: Instant,
    last_failed_session: Option<u64>,
}

impl SessionFaults {
    /// Segments with digits are left out, since they are usually ids.
    pub(crate) fn path_of(service: &str, head: &Parts) -> u64 {
        let mut hasher = DefaultHasher::new();
        (service, &head.method).hash(&mut hasher);
        route_of(head.uri.path()).for_each(|name| name.hash(&mut hasher));
        hasher.finish()
    }

    /// Whether a failure of this request would be no evidence.
    pub(crate) fn excuses(&self, path: u64, session: u64) -> bool {
        self.0.lock()[slot(path)].is_none_or(|known| {
            known.hash != path
                || known.succeeded_at.elapsed() > SUCCESS_TTL
                || known.last_failed_session == Some(session)
        })
    }

    pub(crate) fn record(&self, path: u64, session: u64, has_failed: bool) {
        let entry = &mut self.0.lock()[slot(path)];
        match (entry.as_mut().filter(|known| known.hash == path), has_failed) {
            (Some(known), true) => known.last_failed_session = Some(session),
            (Some(known), false) => known.succeeded_at = Instant::now(),
            (None, true) => {}
            (None, false) => {
                *entry =
                    Some(WorkingPath { hash: path, succeeded_at: Instant::now(), last_failed_session: None })
            }
        }
    }
}

impl Default for SessionFaults {
    fn default() -> Self {
        Self(Mutex::new(vec![None; SLOTS]))
    }
}

fn slot(hash: u64) -> usize {
    usize::try_from(hash % SLOTS as u64).unwrap_or_default()
}
