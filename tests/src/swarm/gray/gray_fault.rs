//! The gray faults (partial failures, such as a node that hangs): how each is injected, the traffic that it
//! needs, and the nodes that it affects.

use std::{future::pending, num::NonZeroU64};

use futures_util::future::{join, join_all};
use qmesh::{
    ServiceClient as _,
    testing::{Fault, Mesh, Sickness},
};
use rand::{RngExt, rngs::StdRng};
use tokio::time::sleep;

use super::service::{self, StockClient};
use crate::{millis, secs};

/// Number of downloads that saturate a link.
const DOWNLOADS: usize = 4;
/// Number of stalled streams in each direction. Without per-stream flow control, they would fill a session's
/// window.
const STALLED_STREAMS: usize = 64;

/// A fault, with the indices of the nodes that it affects.
#[derive(Clone, Copy, Debug)]
pub(super) enum GrayFault {
    Paused(usize),
    Crashed(usize),
    Isolated(usize),
    /// The two nodes are partitioned from each other.
    Cut(usize, usize),
    /// Traffic from the first node to the second is lost.
    CutOneWay(usize, usize),
    /// The caller downloads continuously from the instance, over a link of this many bytes per second.
    Saturated {
        caller: usize,
        instance: usize,
        bandwidth: u64,
    },
    /// The instance stops reading the caller's uploads, and the caller stops reading its downloads.
    StalledReaders {
        caller: usize,
        instance: usize,
    },
    FailsFast(usize),
    Hangs(usize),
    /// The node repeats a request on which handlers panic.
    PoisonCalls(usize),
    /// The only seed dies, and the node `restarted` then restarts without a seed to contact.
    SeedLost {
        restarted: usize,
    },
}

impl GrayFault {
    /// Picks a random fault.
    pub(super) fn draw(rng: &mut StdRng, nodes: usize, instances: &[usize]) -> Self {
        let instance = instances[rng.random_range(0..instances.len())];
        let other = (instance + rng.random_range(1..nodes)) % nodes;
        match rng.random_range(0..12) {
            0 | 1 => Self::Paused(instance),
            2 => Self::Crashed(instance),
            3 => Self::Isolated(instance),
            4 => Self::Cut(instance, other),
            5 if rng.random() => Self::CutOneWay(instance, other),
            5 => Self::CutOneWay(other, instance),
            6 => Self::Saturated { caller: other, instance, bandwidth: rng.random_range(200_000..1_000_000) },
            7 => Self::StalledReaders { caller: other, instance },
            8 => Self::FailsFast(instance),
            9 => Self::Hangs(instance),
            10 => Self::PoisonCalls(other),
            _ => Self::SeedLost { restarted: rng.random_range(1..nodes) },
        }
    }

    /// The faults to inject into the test mesh to cause this gray fault.
    pub(super) fn faults(self) -> Vec<Fault> {
        vec![match self {
            Self::Paused(node) => Fault::Pause(node),
            Self::Crashed(node) => Fault::Crash(node),
            Self::Isolated(node) => Fault::Isolate(node),
            Self::Cut(one, other) => Fault::Cut(one, other),
            Self::CutOneWay(from, to) => Fault::CutOneWay(from, to),
            Self::Saturated { caller, instance, bandwidth } => {
                Fault::Bandwidth(caller, instance, NonZeroU64::new(bandwidth))
            }
            Self::StalledReaders { instance, .. } => Fault::Sick(instance, Sickness::StalledReader),
            Self::FailsFast(node) => Fault::Sick(node, Sickness::FailsFast),
            Self::Hangs(node) => Fault::Sick(node, Sickness::Hangs),
            Self::PoisonCalls(node) => Fault::Sick(node, Sickness::PoisonCalls),
            Self::SeedLost { restarted } => return vec![Fault::LoseSeeds, Fault::Restart(restarted)],
        }]
    }

    /// Generates the traffic that the fault needs to have an effect, until the future is dropped.
    pub(super) async fn traffic(self, mesh: &Mesh) {
        let stock = |caller, instance| mesh.client::<StockClient>(caller).at(mesh.site(instance).name());
        match self {
            Self::Saturated { caller, instance, .. } => {
                let stock = stock(caller, instance);
                join_all((0..DOWNLOADS).map(|_| download(mesh, &stock))).await;
            }
            Self::StalledReaders { caller, instance } => {
                let stock = stock(caller, instance);
                let uploads = (0..STALLED_STREAMS).map(|_| stock.import(service::chunks()));
                let downloads = (0..STALLED_STREAMS).map(|_| stock.export());
                let _unread = join(join_all(uploads), join_all(downloads)).await;
                pending::<()>().await;
            }
            Self::PoisonCalls(node) => {
                while mesh.site(node).sickness() == Some(Sickness::PoisonCalls) {
                    if mesh.client::<StockClient>(node).level(service::POISON).timeout(secs(1)).await.is_ok()
                    {
                        mesh.ledger().violate("a poison call was answered");
                    }
                    sleep(millis(20)).await;
                }
            }
            _ => {}
        }
        pending().await
    }

    /// The nodes that take part in the fault.
    pub(super) fn nodes(self) -> Vec<usize> {
        match self {
            Self::Paused(node)
            | Self::Crashed(node)
            | Self::Isolated(node)
            | Self::FailsFast(node)
            | Self::Hangs(node)
            | Self::PoisonCalls(node) => vec![node],
            Self::Cut(one, other)
            | Self::CutOneWay(one, other)
            | Self::Saturated { caller: one, instance: other, .. }
            | Self::StalledReaders { caller: one, instance: other } => vec![one, other],
            Self::SeedLost { restarted } => vec![0, restarted],
        }
    }

    /// Whether the fault keeps this node's process from running.
    pub(super) const fn stops(self, node: usize) -> bool {
        match self {
            Self::Paused(stopped) | Self::Crashed(stopped) => node == stopped,
            Self::SeedLost { .. } => node == 0,
            _ => false,
        }
    }

    pub(super) const fn makes_unhealthy(self, node: usize) -> bool {
        matches!(self, Self::FailsFast(unhealthy) | Self::Hangs(unhealthy) if unhealthy == node)
    }

    /// Whether the fault partitions these two nodes.
    pub(super) fn separates(self, one: usize, other: usize) -> bool {
        match self {
            Self::Isolated(node) => node == one || node == other,
            Self::Cut(..) | Self::CutOneWay(..) => {
                [one, other].iter().all(|node| self.nodes().contains(node))
            }
            _ => false,
        }
    }
}

/// Reads one endless download. A saturated link must not end it.
async fn download(mesh: &Mesh, stock: &StockClient) {
    let reading = async {
        let mut chunks = stock.export().await?;
        while chunks.recv().await?.is_some() {}
        Ok::<_, qmesh::Failure>(())
    };
    let end = reading.await;
    mesh.ledger().violate(format!("availability: a download over a saturated link has ended: {end:?}"));
}
