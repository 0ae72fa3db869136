//! The points of all cards: a singleton with a schedule.

use qmesh::{Server, durable::Store, prelude::*};
use qmesh_store::Cron;

/// Counts the points that cards have earned.
#[qmesh::service(name = "loyalty.Tally")]
pub trait Tally {
    /// Adds points to the current period.
    async fn add(&mut self, points: u64);
    /// Returns the points of all closed periods.
    async fn closed(&self) -> u64;
}

/// The state of the tally.
#[derive(Debug, Default, Serialize, Deserialize, Describe)]
pub struct Periods {
    current: u64,
    closed: u64,
}

/// Serves the tally from `store`, and closes a period at each of the `times`.
pub fn server(store: impl Store, times: Cron) -> Server<TallyContract, Periods> {
    TallyServer::singleton(Periods::default).durable(store).schedule(times, close_period)
}

async fn close_period(periods: &mut Periods, _cx: &Context) {
    periods.closed += std::mem::take(&mut periods.current);
}

impl Tally for Periods {
    async fn add(&mut self, points: u64) {
        self.current += points;
    }

    async fn closed(&self) -> u64 {
        self.closed
    }
}
