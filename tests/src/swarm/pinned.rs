//! A client that is pinned to one endpoint and makes concurrent calls, which must start in order.

use std::time::Duration;

use futures_util::future::join_all;
use qmesh::{
    Failure, Outcome, Reason, ServiceClient as _,
    testing::{CallKind, Ledger},
};
use rand::{RngExt, rngs::StdRng};

use super::service::WorkClient;

/// Maximum number of concurrent calls.
const CONCURRENT_CALLS_MAX: u64 = 8;

/// The pinned client of one caller. When its endpoint is lost, a new client replaces it.
#[derive(Debug)]
pub(super) struct Pinned {
    /// The index of the caller.
    caller: usize,
    /// Number of pinned clients that the caller had before this one.
    generation: u64,
    client: Option<WorkClient>,
    /// The sequence number of the last call.
    last_number: u64,
}

impl Pinned {
    pub(super) const fn new(caller: usize) -> Self {
        Self { caller, generation: 0, client: None, last_number: 0 }
    }

    /// Makes a few calls at once. If their endpoint is lost, the next calls use a new client. If
    /// this future is dropped, the client stays pinned.
    pub(super) async fn call_concurrently(
        &mut self,
        ledger: &Ledger,
        client: &WorkClient,
        rng: &mut StdRng,
        (limit, millis): (Duration, u64),
    ) {
        let client = self.client.get_or_insert_with(|| client.pinned()).clone();
        let name = format!("caller {}, pin {}", self.caller, self.generation);
        let burst = (0..rng.random_range(1..=CONCURRENT_CALLS_MAX)).map(|_| {
            self.last_number += 1;
            call_once(ledger, &client, &name, (self.last_number, rng.random_bool(0.5)), (limit, millis))
        });
        let burst: Vec<_> = burst.collect();
        let failures = join_all(burst).await;
        if failures.iter().flatten().any(is_lost) {
            *self = Self { generation: self.generation + 1, ..Self::new(self.caller) };
        }
    }
}

/// Whether the endpoint or the caller's own node is permanently gone, which makes the client useless.
fn is_lost(failure: &Failure) -> bool {
    failure.outcome() == Outcome::NotSent
        && matches!(failure.reason(), Reason::ConnectionLost | Reason::Unavailable)
}

/// Makes one call, and returns its failure if it failed.
async fn call_once(
    ledger: &Ledger,
    client: &WorkClient,
    name: &str,
    (number, one_way): (u64, bool),
    (limit, millis): (Duration, u64),
) -> Option<Failure> {
    let name = name.to_owned();
    if one_way {
        let sent =
            ledger.call(CallKind::OneWay, limit, |id| client.mark(id, name, number, millis).timeout(limit));
        sent.await.err()
    } else {
        let step =
            ledger.call(CallKind::Once, limit, |id| client.step(id, name, number, millis).timeout(limit));
        step.await.err()
    }
}
