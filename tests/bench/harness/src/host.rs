//! The server process. It runs the server of one system and counts one-way messages.
//!
//! The process communicates with its driver (the process that started it and generates the load) over
//! standard input and output, not over the measured connection. It prints [`Ready`] on one line and responds
//! to each line of input with a [`Tally`], both as JSON. It exits when its input is closed, so that no server
//! outlives its driver.

use std::{
    io::{self, BufRead, Write},
    sync::Arc,
};

use anyhow::Result;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use crate::{
    args::Serve,
    certificates::Certificates,
    load::{Counter, SharedCounts, Tally},
    scenarios::{self, Scenario, Shape},
    system::System,
    usage,
};

/// The settings of a system's server.
#[derive(Clone, Debug)]
pub struct Host {
    /// The certificates of both sides.
    pub certificates: Certificates,
    /// The scenario that the server is for.
    pub scenario: &'static Scenario,
    /// The index of this server, if there are several.
    pub index: usize,
    /// The number of idle services in addition to the one that is called.
    pub idle_services: usize,
    /// The counts of each counter that this server has created.
    shared_counts: Arc<Mutex<Vec<Arc<SharedCounts>>>>,
}

/// The message that a server sends to its driver once it is listening.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Ready {
    pub(crate) port: u16,
    /// The ids of the server's helper processes.
    pub(crate) helpers: Vec<u32>,
}

/// Runs a server until its input is closed.
pub(crate) fn serve<S: System>(options: &Serve) -> Result<()> {
    let host = Host {
        index: options.index,
        idle_services: options.idle_services,
        ..Host::new(Certificates::open(&options.certificates), scenarios::find(&options.scenario)?)
    };
    if let Some(core) = options.core {
        usage::pin_to(core)?;
    }
    S::block_on(async {
        tokio::select! {
            ended = S::serve(host.clone()) => ended,
            reported = spawn_blocking(move || report_tallies(&host)) => reported?,
        }
    })
}

fn report_tallies(host: &Host) -> Result<()> {
    for line in io::stdin().lock().lines() {
        line?;
        print_line(&serde_json::to_string(&host.tally())?)?;
    }
    Ok(())
}

fn print_line(line: &str) -> Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "{line}")?;
    Ok(out.flush()?)
}

// === impl Host ===

impl Host {
    pub(crate) fn new(certificates: Certificates, scenario: &'static Scenario) -> Self {
        Self { certificates, scenario, index: 0, idle_services: 0, shared_counts: Arc::default() }
    }

    /// Notifies the driver that the server is listening on `port`.
    ///
    /// # Errors
    /// Fails if the driver has exited.
    pub fn ready(&self, port: u16) -> Result<()> {
        self.ready_with(port, Vec::new())
    }

    /// Like [`ready`](Self::ready), for a server with helper processes, which are measured too.
    ///
    /// # Errors
    /// Fails if the driver has exited.
    pub fn ready_with(&self, port: u16, helpers: Vec<u32>) -> Result<()> {
        print_line(&serde_json::to_string(&Ready { port, helpers })?)
    }

    /// Creates a counter for one flow (the numbered messages of one sender).
    #[must_use]
    pub fn counter(&self) -> Counter {
        let shared_counts = Arc::<SharedCounts>::default();
        self.shared_counts.lock().push(shared_counts.clone());
        Counter::new(shared_counts, matches!(self.scenario.shape, Shape::Flood(_)))
    }

    /// The sum of the counts of all flows so far.
    pub(crate) fn tally(&self) -> Tally {
        self.shared_counts.lock().iter().map(|shared_counts| shared_counts.tally()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flows_of_a_server_add_up() {
        let folder = tempfile::tempdir().unwrap();
        let host = Host::new(Certificates::open(folder.path()), scenarios::find("oneway8").unwrap());
        let (mut one, mut other) = (host.counter(), host.counter());
        one.count(&0u64.to_le_bytes());
        other.count(&0u64.to_le_bytes());
        other.count(&7u64.to_le_bytes());
        assert_eq!(host.tally(), Tally { received: 3, order_breaks: 1 });
    }
}
