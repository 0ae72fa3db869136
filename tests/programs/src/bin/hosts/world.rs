//! Three hosts, the watchers of their directories, and the callers.

use std::{net::Ipv4Addr, path::Path, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use qmesh::{
    Address, Identity,
    calls::StreamAnswer,
    diagnostics::{ControlClient, StreamTimes},
};
use qmesh_tests::{millis, secs, spawn};
use serde_json::json;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};

use super::{
    callers::Callers,
    directory::{Directory, NodeEntry},
    host::{Host, PORT, ServeArgs, certificate},
    network::{self, Network, run_tool},
};

/// The name in the certificate of the watchers and callers.
pub(super) const CLIENT_NAME: &str = "guest";

/// The host that all calls go through. It does not serve `clock.Clock` itself.
pub(super) const A: usize = 0;
/// A host that serves `clock.Clock`.
pub(super) const B: usize = 1;
/// The other host that serves `clock.Clock`.
pub(super) const C: usize = 2;

/// The directory for all of the hosts' files, in the private `/run`.
const FOLDER: &str = "/run/mesh";
/// How long a host may take to open a stream.
const RESPONSE_TIMEOUT: Duration = secs(2);
/// Maximum number of streams to open while trying to reach a specific host.
const STREAMS_MAX: usize = 32;
/// Timeout for [`World::until`]. It exceeds the maximum backoff on a blocked path.
const WAIT_TIMEOUT: Duration = secs(40);

/// The hosts with their watchers and callers.
#[derive(Debug)]
pub(super) struct World {
    pub(super) hosts: Vec<Host>,
    pub(super) callers: Callers,
    directories: Vec<Directory>,
    client_identity: Identity,
}

// === impl World ===

impl World {
    /// Sets up the networks and the certificates, and starts the nodes.
    pub(super) async fn start() -> Result<Self> {
        let qmesh = std::env::current_exe()?.with_file_name("qmesh");
        ensure!(
            qmesh.exists(),
            "{} is missing: run cargo build -p qmesh-cli with the same profile",
            qmesh.display()
        );
        network::set_up()?;
        ca("init --mesh hosts")?;
        ca(&format!("issue --out {FOLDER}/{CLIENT_NAME} {CLIENT_NAME} --client"))?;
        // `c` is not a seed, so the other hosts learn its address only from its record.
        let plans: [(_, _, _, &[usize]); 3] =
            [("a", A, "echo.Echo", &[B]), ("b", B, "clock.Clock", &[A]), ("c", C, "clock.Clock", &[A, B])];
        let mut hosts = Vec::new();
        for (name, number, service, seeds) in plans {
            ca(&format!("issue --out {FOLDER}/{name} {name}"))?;
            let seeds = seeds.iter().map(|seed| format!("quic://{}:{PORT}", address(*seed))).collect();
            let folder = Path::new(FOLDER).join(name);
            let serve_args = ServeArgs { qmesh: qmesh.clone(), service, seeds, folder };
            hosts.push(Host::start(Network::add(name, address(number))?, serve_args).await?);
        }
        let folder = Path::new(FOLDER).join(CLIENT_NAME);
        let own = certificate(&folder, CLIENT_NAME);
        let client_identity =
            Identity::pem_files(&own, own.with_extension("key.pem"), folder.join("authority.pem"))?;
        let watch = |host: &Host| Ok(Directory::watch(host.url().parse()?, client_identity.clone()));
        let directories = hosts.iter().map(watch).collect::<Result<_>>()?;
        let through: Address = hosts[A].url().parse()?;
        let callers = Callers::start(&through, &client_identity).await?;
        Ok(Self { hosts, callers, directories, client_identity })
    }

    /// Revokes the certificates of `host`. The host with the index `by` publishes the revocation to the mesh.
    pub(super) fn revoke(&self, host: usize, by: usize) -> Result<Instant> {
        let now = Instant::now();
        ca(&format!("revoke {} --node {}", self.hosts[host].name(), self.hosts[by].url()))?;
        Ok(now)
    }

    /// Gives a host a certificate with a new key, and restarts its node.
    pub(super) async fn reissue_certificate(&mut self, host: usize) -> Result<()> {
        let name = self.hosts[host].name();
        let certificate = certificate(&Path::new(FOLDER).join(name), name);
        std::fs::remove_file(certificate.with_extension("key.pem"))?;
        ca(&format!("issue --out {FOLDER}/{name} {name}"))?;
        self.hosts[host].restart().await
    }

    /// Opens a `clock.Clock` stream that goes through the host `through` and is served by the host
    /// `served_by`. The returned task yields the time at which the stream ended.
    pub(super) async fn stream(&self, through: usize, served_by: usize) -> Result<JoinHandle<Instant>> {
        let through: Address = self.hosts[through].url().parse()?;
        let mut client = ControlClient::connect(&through, &self.client_identity, CLIENT_NAME).await?;
        let methods = client.methods("clock.Clock", RESPONSE_TIMEOUT).await??;
        let ticks = methods.into_iter().find(|method| method.name == "ticks").context("no method ticks")?;
        // Timeouts: one for the response that opens the stream, and none between its items.
        let times = StreamTimes { answer: RESPONSE_TIMEOUT, idle: None };
        for _ in 0..STREAMS_MAX {
            let opened = client.call_with_streams(&ticks, &json!({ "every_ms": 10 }), None, times).await?;
            let StreamAnswer::Items(mut items) = opened else { bail!("ticks returned no stream") };
            let first = items.recv().await?.context("the stream of ticks is empty")?;
            if first["node"] == self.hosts[served_by].name() {
                return Ok(spawn(async move {
                    let _client = client;
                    while items.recv().await.is_ok_and(|tick| tick.is_some()) {}
                    Instant::now()
                }));
            }
        }
        bail!("none of the streams was served by {}", self.hosts[served_by].name())
    }

    /// Drops all packets from the first to the second host of each pair. Returns the time at which all links
    /// were blocked.
    pub(super) fn cut(&self, links: &[(usize, usize)]) -> Result<Instant> {
        for (from, to) in links {
            self.hosts[*to].network.drop_from(&self.hosts[*from].network)?;
        }
        Ok(Instant::now())
    }

    /// Drops all UDP between the hosts. Returns the time at which that took effect.
    pub(super) fn block_udp(&self) -> Result<Instant> {
        for (to, host) in self.hosts.iter().enumerate() {
            for (_, other) in self.hosts.iter().enumerate().filter(|(from, _)| *from != to) {
                host.network.drop_udp_from(&other.network)?;
            }
        }
        Ok(Instant::now())
    }

    /// Whether all hosts know each other, and every session uses `path`.
    pub(super) fn all_sessions_use(&self, path: &str) -> bool {
        let uses_path = |observer: usize, other: usize| {
            observer == other
                || self
                    .node_entry(observer, other)
                    .is_some_and(|node_entry| node_entry.path.as_deref() == Some(path))
        };
        [A, B, C].iter().all(|observer| {
            self.is_connected(*observer) && [A, B, C].iter().all(|other| uses_path(*observer, *other))
        })
    }

    /// Heals all links. Returns the time just before the first link was healed.
    pub(super) fn heal(&self) -> Result<Instant> {
        let now = Instant::now();
        for host in &self.hosts {
            host.network.heal()?;
        }
        Ok(now)
    }

    /// Replaces the address of a host while its node runs. The node still listens on the old address, and
    /// still announces it.
    pub(super) fn move_to(&mut self, host: usize, address: Ipv4Addr) -> Result<()> {
        self.hosts[host].network.move_to(address)?;
        let url = self.hosts[host].url().parse()?;
        self.directories[host] = Directory::watch(url, self.client_identity.clone());
        Ok(())
    }

    /// Waits until `holds` is true. Returns the time that has elapsed from the instant `since`.
    pub(super) async fn until(
        &self,
        since: Instant,
        what: &str,
        holds: impl Fn(&Self) -> bool,
    ) -> Result<Duration> {
        while !holds(self) {
            let readings: Vec<_> = self.directories.iter().map(Directory::now).collect();
            ensure!(
                since.elapsed() < WAIT_TIMEOUT,
                "not within {WAIT_TIMEOUT:?}: {what}; the hosts see {readings:#?}"
            );
            sleep(millis(5)).await;
        }
        Ok(since.elapsed())
    }

    /// Waits until all hosts know all hosts at their addresses, and have sessions with them.
    pub(super) async fn until_converged(&self, since: Instant) -> Result<Duration> {
        self.until(since, "all hosts know each other", |world| {
            [A, B, C]
                .iter()
                .all(|observer| world.sees_exactly(*observer, &[A, B, C]) && world.is_connected(*observer))
        })
        .await
    }

    /// Whether the directory of `observer` has exactly these hosts.
    pub(super) fn sees_exactly(&self, observer: usize, others: &[usize]) -> bool {
        let wanted: Vec<_> = others.iter().map(|other| self.hosts[*other].name()).collect();
        let seen = self.directories[observer].now().map(|reading| reading.into_keys().collect::<Vec<_>>());
        seen.is_some_and(|seen| seen == wanted)
    }

    /// Returns the entry for `other` in the directory of `observer`.
    pub(super) fn node_entry(&self, observer: usize, other: usize) -> Option<NodeEntry> {
        self.directories[observer].now()?.remove(self.hosts[other].name())
    }

    /// Whether `observer` has a session with `other`.
    pub(super) fn has_session(&self, observer: usize, other: usize) -> bool {
        self.node_entry(observer, other).is_some_and(|node_entry| node_entry.connected)
    }

    /// Checks that no host has been missing in any directory since `since`.
    pub(super) fn check_no_host_missing(&self, since: Instant) -> Result<()> {
        for (host, directory) in self.hosts.iter().zip(&self.directories) {
            let full =
                directory.always(since, |reading| reading.as_ref().is_some_and(|reading| reading.len() == 3));
            ensure!(full, "the directory of {} lacked a live host, or did not answer", host.name());
        }
        Ok(())
    }

    /// Whether `observer` has a session with each host, and knows its current address.
    fn is_connected(&self, observer: usize) -> bool {
        self.hosts.iter().enumerate().all(|(other, host)| {
            self.node_entry(observer, other).is_some_and(|node_entry| {
                node_entry.connected && node_entry.ready && node_entry.addresses.first() == Some(&host.url())
            })
        })
    }
}

/// Runs `qmesh ca` with the hosts' CA.
fn ca(arguments: &str) -> Result<()> {
    let qmesh = std::env::current_exe()?.with_file_name("qmesh");
    let (action, rest) = arguments.split_once(' ').context("the action has no arguments")?;
    run_tool(&format!("{} ca {action} --dir {FOLDER}/authority {rest}", qmesh.display())).map(drop)
}

/// The initial address of a host.
fn address(host: usize) -> Ipv4Addr {
    let last = u8::try_from(host + 1).expect("there are only three hosts");
    Ipv4Addr::new(10, 0, 0, last)
}
