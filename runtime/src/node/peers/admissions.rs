//! Handles join requests. A joining host asks for a certificate, and gets one response but no session.

use std::{sync::Arc, time::Duration};

use qmesh_transport::Newcomer;
use tokio::{sync::Semaphore, time::Instant};

use crate::{
    events::{self, MeshEvent},
    node::NodeInner,
    time::rate_limit::RateLimit,
};

/// Maximum join requests handled concurrently. Further hosts are asked to retry.
const JOINS_MAX: usize = 8;
/// Burst size for join requests. Further hosts are asked to retry.
const JOINS_BURST: u32 = 64;
/// Refill interval for [`JOINS_BURST`].
const JOINS_REFILL_INTERVAL: Duration = Duration::from_millis(100);

/// Concurrency and rate limits for unauthenticated join requests.
#[derive(Debug)]
pub(crate) struct Admissions {
    in_flight: Semaphore,
    rate: RateLimit,
}

/// The reason for denying a certificate.
#[derive(Debug)]
pub(crate) struct NoCertificate {
    /// A human-readable explanation for the joining host.
    pub(crate) why: String,
    /// Whether a retry may succeed.
    pub(crate) may_change: bool,
}

impl NodeInner {
    /// Responds to a joining host (`Newcomer`) with its certificate, or with the reason for denying one.
    pub(crate) async fn admit(self: &Arc<Self>, newcomer: Newcomer) {
        let admissions = &self.admissions;
        let permit = admissions.in_flight.try_acquire().ok();
        let certificate = match permit {
            Some(_permit) if admissions.rate.pass(Instant::now()).is_some() => {
                self.parts.control.admit(self, newcomer.request()).await
            }
            _ => {
                let why = "too many hosts are joining at once: try again in a few seconds".to_owned();
                Err(NoCertificate { why, may_change: true })
            }
        };
        if let Err(NoCertificate { why, .. }) = &certificate {
            let (address, why) = (newcomer.remote_address().to_string(), events::why(why));
            let event = || MeshEvent::NewcomerRefused { address, why };
            self.events().emit_limited(&self.events().refused_peers, event);
        }
        match certificate {
            // `put_off` asks the joining host to retry later.
            Err(NoCertificate { why, may_change: true }) => newcomer.put_off(why).await,
            answer => newcomer.answer(answer.map_err(|refused| refused.why)).await,
        }
    }
}

// === impl Admissions ===

impl Default for Admissions {
    fn default() -> Self {
        Self {
            in_flight: Semaphore::new(JOINS_MAX),
            rate: RateLimit::new(JOINS_BURST, JOINS_REFILL_INTERVAL),
        }
    }
}
