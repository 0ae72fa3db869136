//! The driver process. It starts the servers, generates the load, and measures the servers and itself.

mod calls;
mod idle;
mod items;
mod messages;
mod paced;
mod server;
mod starts;

use std::{
    io::{self, Write},
    time::Duration,
};

use anyhow::{Result, ensure};
use hdrhistogram::Histogram;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use self::server::Server;
use crate::{
    args::Drive,
    certificates::Certificates,
    host::Host,
    load::Tally,
    sample::{Figures, Sample},
    scenarios::{self, Placement, Scenario, Shape},
    system::{System, Target},
    usage::{self, Process},
};

/// The delay between connecting and the first load, so that path discovery is not measured.
const SETTLE_DELAY: Duration = Duration::from_millis(200);
/// The length of a measurement.
const LENGTH: Duration = Duration::from_secs(1);
/// The length of the warm-up.
const WARM_UP: Duration = Duration::from_millis(500);
/// Interval at which the driver polls a server for its counts.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// If nothing arrives for this long, the remaining messages count as lost.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs the driver and prints its results.
pub(crate) fn drive<S: System>(options: &Drive) -> Result<()> {
    let scenario = scenarios::find(&options.scenario)?;
    if matches!(scenario.placement, Placement::OneCore | Placement::CoreEach) {
        usage::pin_to(usage::driver_core()?)?;
    }
    let sample = S::block_on(measure::<S>(scenario))?;
    Ok(writeln!(io::stdout(), "{}", serde_json::to_string(&sample)?)?)
}

async fn measure<S: System>(scenario: &'static Scenario) -> Result<Sample> {
    match scenario.shape {
        Shape::Starts => starts::measure::<S>().await,
        Shape::Idle(resource) => idle::measure::<S>(scenario, resource).await,
        Shape::Unary | Shape::Paced(_) | Shape::OneWay | Shape::Flood(_) | Shape::Items => {
            let (mut pair, client) = Pair::start::<S>(scenario).await?;
            let sample = match scenario.shape {
                Shape::Unary => calls::measure(&client, &pair).await,
                Shape::Paced(percent) => paced::measure(&client, &pair, percent).await,
                Shape::Items => items::measure(client, &pair).await,
                _ => messages::measure(client, &mut pair).await,
            };
            // Stop the servers first, so that the clients need no graceful shutdown.
            pair.stop().await?;
            sample
        }
    }
}

/// The two sides of a measurement: this driver process and its servers.
struct Pair {
    scenario: &'static Scenario,
    location: ServerLocation,
    driver: Process,
    _certificates: TempDir,
}

/// Where the services run: in server processes, or in this process.
enum ServerLocation {
    OtherProcesses(Vec<Server>),
    ThisProcess(Host),
}

/// The amount of work, and the time that it took.
struct Work {
    operations: u64,
    elapsed: Duration,
    cpu: Duration,
}

// === impl Pair ===

impl Pair {
    /// Starts the servers, and a client that is connected to all of them.
    async fn start<S: System>(scenario: &'static Scenario) -> Result<(Self, S::Client)> {
        let folder = tempfile::tempdir()?;
        let certificates = Certificates::create(folder.path())?;
        let (location, client) = match scenario.placement {
            Placement::OneProcess => {
                let host = Host::new(certificates, scenario);
                let client = S::connect_here(host.clone()).await?;
                (ServerLocation::ThisProcess(host), client)
            }
            Placement::OneCore | Placement::CoreEach | Placement::Anywhere => {
                let mut servers = Vec::new();
                for index in 0..scenario.servers {
                    servers.push(Server::start::<S>(scenario, folder.path(), index, 0).await?);
                }
                let addresses = servers.iter().map(|server| server.address).collect();
                let client = S::connect(Target { addresses, certificates, scenario, index: 0 }).await?;
                (ServerLocation::OtherProcesses(servers), client)
            }
        };
        sleep(SETTLE_DELAY).await;
        Ok((Self { scenario, location, driver: Process::this()?, _certificates: folder }, client))
    }

    async fn stop(self) -> Result<()> {
        if let ServerLocation::OtherProcesses(servers) = self.location {
            for server in servers {
                server.stop().await?;
            }
        }
        Ok(())
    }

    fn servers(&self) -> impl Iterator<Item = &Process> {
        let servers: &[Server] = match &self.location {
            ServerLocation::OtherProcesses(servers) => servers,
            ServerLocation::ThisProcess(_) => &[],
        };
        servers.iter().flat_map(|server| &server.processes)
    }

    fn processes(&self) -> impl Iterator<Item = &Process> {
        self.servers().chain([&self.driver])
    }

    /// Returns the total CPU time of all processes.
    fn cpu(&self) -> Result<Duration> {
        self.processes().map(Process::cpu).sum()
    }

    fn peak_resident_bytes(&self) -> Result<u64> {
        self.processes().map(Process::peak_resident_bytes).sum()
    }

    /// The counts of all messages that have arrived so far.
    async fn tally(&mut self) -> Result<Tally> {
        match &mut self.location {
            ServerLocation::ThisProcess(host) => Ok(host.tally()),
            ServerLocation::OtherProcesses(servers) => {
                let mut tallies = Vec::new();
                for server in servers {
                    tallies.push(server.tally().await?);
                }
                Ok(tallies.into_iter().sum())
            }
        }
    }

    /// Waits until all `sent` messages have arrived, or no more arrive. Returns the counts and the
    /// time of the last arrival, with a resolution of [`POLL_INTERVAL`].
    async fn received(&mut self, sent: u64) -> Result<(Tally, Instant)> {
        let mut last = (self.tally().await?, Instant::now());
        while last.0.received < sent && last.1.elapsed() < ARRIVAL_TIMEOUT {
            sleep(POLL_INTERVAL).await;
            let tally = self.tally().await?;
            if tally.received > last.0.received {
                last = (tally, Instant::now());
            }
        }
        Ok(last)
    }

    fn figures(&self, work: &Work, latencies: Option<&Histogram<u64>>) -> Result<Figures> {
        let quantile_us = |q| latencies.map(|latencies| latencies.value_at_quantile(q) as f64 / 1e3);
        let figures = work.figures()?;
        Ok(Figures {
            p50_us: quantile_us(0.5),
            p99_us: quantile_us(0.99),
            p999_us: quantile_us(0.999),
            mb_per_s: figures.ops_per_s.map(|rate| rate * self.scenario.payload_bytes as f64 / 1e6),
            rss_mb: Some(megabytes(self.peak_resident_bytes()?)),
            ..figures
        })
    }
}

// === impl Work ===

impl Work {
    /// Returns the figures that are common to all scenarios.
    fn figures(&self) -> Result<Figures> {
        ensure!(self.operations > 0, "no operation ended within the measurement");
        let operations = self.operations as f64;
        Ok(Figures {
            ops_per_s: Some(operations / self.elapsed.as_secs_f64()),
            cpu_us_per_op: Some(self.cpu.as_secs_f64() * 1e6 / operations),
            ..Figures::default()
        })
    }
}

fn megabytes(bytes: u64) -> f64 {
    bytes as f64 / 1e6
}
