//! Three hosts, the watchers of their directories, and the callers.

use std::{net::Ipv4Addr, path::Path, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use qmesh::{Address, ControlClient, Identity, StreamAnswer, StreamTimes};
use serde_json::json;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};

use super::{
    callers::Callers,
    directory::{Directory, Known},
    host::{Host, PORT, Serving, certificate},
    network::{self, Network, tool},
};
use crate::{millis, secs, spawn};

/// The name in the certificate of the watchers and callers.
pub(super) const GUEST: &str = "guest";

/// The host that all calls go through. It does not serve `clock.Clock` itself.
pub(super) const A: usize = 0;
/// A host that serves `clock.Clock`.
pub(super) const B: usize = 1;
/// The other host that serves `clock.Clock`.
pub(super) const C: usize = 2;

/// The directory for all of the hosts' files, in the private `/run`.
const FOLDER: &str = "/run/mesh";
/// How long a host may take to open a stream.
const ANSWER_MAX: Duration = secs(2);
/// Maximum number of streams to open while trying to reach a specific host.
const STREAMS_MAX: usize = 32;
/// Timeout for [`World::until`]. It exceeds the maximum backoff on a blocked path.
const UNTIL_MAX: Duration = secs(40);

/// The hosts with their watchers and callers.
#[derive(Debug)]
pub(super) struct World {
    pub(super) hosts: Vec<Host>,
    pub(super) callers: Callers,
    directories: Vec<Directory>,
    guest: Identity,
}

// === impl World ===

impl World {
    /// Sets up the networks and the certificates, and starts the nodes.
    pub(super) async fn start() -> Result<Self> {
        let qmesh = std::env::current_exe()?.with_file_name("qmesh");
        ensure!(
            qmesh.exists(),
            "there is no {}: cargo build -p qmesh-cli, as this was built",
            qmesh.display()
        );
        network::set_up()?;
        ca("init --mesh hosts")?;
        ca(&format!("issue --out {FOLDER}/{GUEST} {GUEST} --client"))?;
        // `c` is not a seed, so the other hosts learn its address only from its record.
        let plans: [(_, _, _, &[usize]); 3] =
            [("a", A, "echo.Echo", &[B]), ("b", B, "clock.Clock", &[A]), ("c", C, "clock.Clock", &[A, B])];
        let mut hosts = Vec::new();
        for (name, number, service, seeds) in plans {
            ca(&format!("issue --out {FOLDER}/{name} {name}"))?;
            let seeds = seeds.iter().map(|seed| format!("quic://{}:{PORT}", address(*seed))).collect();
            let folder = Path::new(FOLDER).join(name);
            let serving = Serving { qmesh: qmesh.clone(), service, seeds, folder };
            hosts.push(Host::start(Network::add(name, address(number))?, serving).await?);
        }
        let folder = Path::new(FOLDER).join(GUEST);
        let own = certificate(&folder, GUEST);
        let guest = Identity::pem_files(&own, own.with_extension("key.pem"), folder.join("authority.pem"))?;
        let watch = |host: &Host| Ok(Directory::watch(host.url().parse()?, guest.clone()));
        let directories = hosts.iter().map(watch).collect::<Result<_>>()?;
        let through: Address = hosts[A].url().parse()?;
        let callers = Callers::start(&through, &guest).await?;
        Ok(Self { hosts, callers, directories, guest })
    }

    /// Revokes the certificates of `host`. The host `by` publishes the revocation to the mesh.
    pub(super) fn revoke(&self, host: usize, by: usize) -> Result<Instant> {
        let now = Instant::now();
        ca(&format!("revoke {} --node {}", self.hosts[host].name(), self.hosts[by].url()))?;
        Ok(now)
    }

    /// Gives a host a certificate with a new key, and restarts its node.
    pub(super) async fn certify(&mut self, host: usize) -> Result<()> {
        let name = self.hosts[host].name();
        let certificate = certificate(&Path::new(FOLDER).join(name), name);
        std::fs::remove_file(certificate.with_extension("key.pem"))?;
        ca(&format!("issue --out {FOLDER}/{name} {name}"))?;
        self.hosts[host].restart().await
    }

    /// Opens a `clock.Clock` stream through one host, served by another. The returned task yields the time at
    /// which the stream ended.
    pub(super) async fn stream(&self, through: usize, served_by: usize) -> Result<JoinHandle<Instant>> {
        let through: Address = self.hosts[through].url().parse()?;
        let mut client = ControlClient::connect(&through, &self.guest, GUEST).await?;
        let methods = client.methods("clock.Clock", ANSWER_MAX).await??;
        let ticks = methods.into_iter().find(|method| method.name == "ticks").context("it has ticks")?;
        let times = StreamTimes { answer: ANSWER_MAX, idle: None };
        for _ in 0..STREAMS_MAX {
            let opened = client.call_with_streams(&ticks, &json!({ "every_ms": 10 }), None, times).await?;
            let StreamAnswer::Items(mut items) = opened else { bail!("ticks are a stream") };
            let first = items.recv().await?.context("ticks have no end")?;
            if first["node"] == self.hosts[served_by].name() {
                return Ok(spawn(async move {
                    let _client = client;
                    while items.recv().await.is_ok_and(|tick| tick.is_some()) {}
                    Instant::now()
                }));
            }
        }
        bail!("{} serves no stream", self.hosts[served_by].name())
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
    pub(super) fn all_talk_over(&self, path: &str) -> bool {
        let takes = |who: usize, other: usize| {
            who == other || self.known(who, other).is_some_and(|known| known.path.as_deref() == Some(path))
        };
        [A, B, C]
            .iter()
            .all(|who| self.is_connected(*who) && [A, B, C].iter().all(|other| takes(*who, *other)))
    }

    /// Heals all links. Returns the time at which it started.
    pub(super) fn heal(&self) -> Result<Instant> {
        let now = Instant::now();
        for host in &self.hosts {
            host.network.heal()?;
        }
        Ok(now)
    }

    /// Replaces the address of a host while its node runs. The node still listens on and announces
    /// the old one.
    pub(super) fn move_to(&mut self, host: usize, address: Ipv4Addr) -> Result<()> {
        self.hosts[host].network.move_to(address)?;
        let url = self.hosts[host].url().parse()?;
        self.directories[host] = Directory::watch(url, self.guest.clone());
        Ok(())
    }

    /// Waits until `holds` is true. Returns the time since `since`.
    pub(super) async fn until(
        &self,
        since: Instant,
        what: &str,
        holds: impl Fn(&Self) -> bool,
    ) -> Result<Duration> {
        while !holds(self) {
            let sights: Vec<_> = self.directories.iter().map(Directory::now).collect();
            ensure!(
                since.elapsed() < UNTIL_MAX,
                "not within {UNTIL_MAX:?}: {what}; the hosts see {sights:#?}"
            );
            sleep(millis(5)).await;
        }
        Ok(since.elapsed())
    }

    /// Waits until all hosts know all hosts at their addresses, and have sessions with them.
    pub(super) async fn until_whole(&self, since: Instant) -> Result<Duration> {
        self.until(since, "all hosts know each other", |world| {
            [A, B, C].iter().all(|who| world.sees_exactly(*who, &[A, B, C]) && world.is_connected(*who))
        })
        .await
    }

    /// Whether the directory of `who` has exactly these hosts.
    pub(super) fn sees_exactly(&self, who: usize, others: &[usize]) -> bool {
        let wanted: Vec<_> = others.iter().map(|other| self.hosts[*other].name()).collect();
        let seen = self.directories[who].now().map(|sight| sight.into_keys().collect::<Vec<_>>());
        seen.is_some_and(|seen| seen == wanted)
    }

    /// Returns the entry for `other` in the directory of `who`.
    pub(super) fn known(&self, who: usize, other: usize) -> Option<Known> {
        self.directories[who].now()?.remove(self.hosts[other].name())
    }

    /// Whether `who` has a session with `other`.
    pub(super) fn has_session(&self, who: usize, other: usize) -> bool {
        self.known(who, other).is_some_and(|known| known.connected)
    }

    /// Checks that no host has been missing in any directory since `then`.
    pub(super) fn check_nobody_missed(&self, then: Instant) -> Result<()> {
        for (host, directory) in self.hosts.iter().zip(&self.directories) {
            let full = directory.always(then, |sight| sight.as_ref().is_some_and(|sight| sight.len() == 3));
            ensure!(full, "the directory of {} lacked a living host, or did not answer", host.name());
        }
        Ok(())
    }

    /// Whether `who` has a session with each host, and knows its current address.
    fn is_connected(&self, who: usize) -> bool {
        self.hosts.iter().enumerate().all(|(other, host)| {
            self.known(who, other).is_some_and(|known| {
                known.connected && known.ready && known.addresses.first() == Some(&host.url())
            })
        })
    }
}

/// Runs `qmesh ca` with the hosts' CA.
fn ca(arguments: &str) -> Result<()> {
    let qmesh = std::env::current_exe()?.with_file_name("qmesh");
    let (action, rest) = arguments.split_once(' ').context("an action has arguments")?;
    tool(&format!("{} ca {action} --dir {FOLDER}/authority {rest}", qmesh.display())).map(drop)
}

/// The first address of a host.
fn address(host: usize) -> Ipv4Addr {
    let last = u8::try_from(host + 1).expect("there are three");
    Ipv4Addr::new(10, 0, 0, last)
}
