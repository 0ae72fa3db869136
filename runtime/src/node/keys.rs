//! Keys that move between the instances of a service, as the node carries the claims: on a channel
//! for each, so that a claim that is given up ends with its channel.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures_util::future::BoxFuture;
use qmesh_discovery::{NodeRecord, Snapshot};
use qmesh_transport::{Channel, ChannelWriter, NodeId};
use tokio::time::{Instant, sleep};

use crate::{
    call::{
        Failure, Reason,
        key::{Candidate, Owners},
    },
    node::NodeInner,
    service::{Instance, Instances, KeyHost, Yielded},
    supervisor::Work,
    task::Following,
    wire::{
        frame::{FrameError, Frames, RawFrame, kind},
        framed,
        link::SessionId,
        messages,
    },
};

/// How many gossip intervals a node that has found another one waits for the rest of the directory.
const INTERVALS_TO_LEARN: u32 = 2;
/// How many gossip intervals a node looks for others before it takes itself for the only one.
const INTERVALS_ALONE: u32 = 5;
/// How long one attempt to reach another instance may take.
const REACH_MAX: Duration = Duration::from_secs(1);
/// The pause before the next attempt. The directory drops an instance that is gone.
const PAUSE: Duration = Duration::from_millis(50);
/// The largest answer in bytes.
const ANSWER_BYTES_MAX: usize = 64;
/// Epochs are microseconds since 1970. No clock comes near this value, so that a peer that names a
/// higher one cannot use the numbers up.
const LAST_EPOCH: u64 = 1 << 60;

impl NodeInner {
    /// Which instance of a service owns which key.
    pub(crate) fn key_owners(&self, snapshot: &Snapshot, service: &str) -> Owners {
        let candidates = snapshot.endpoints(service).iter().filter_map(|record| candidate(record, service));
        Owners::new(candidates, self.service(service).map(|_served_here| self.id()))
    }

    /// Notes an epoch that another node has heard of. Later epochs of this node are higher.
    fn learn_epoch(&self, epoch: u64) {
        self.epoch.fetch_max(epoch.min(LAST_EPOCH), Relaxed);
    }

    /// Whether the directory may still lack nodes, and for how long.
    fn time_to_learn(&self) -> Duration {
        let interval = self.config().gossip.interval;
        match self.links().iter().map(|link| link.age()).max() {
            Some(age) => (interval * INTERVALS_TO_LEARN).saturating_sub(age),
            None if self.parts.is_alone => Duration::ZERO,
            None => (interval * INTERVALS_ALONE).saturating_sub(self.since().elapsed()),
        }
    }
}

/// The instance of a service on the node of this record.
fn candidate(record: &NodeRecord, service: &str) -> Option<Candidate> {
    let offered = record.services.iter().find(|offered| offered.name == service)?;
    Some(Candidate { node: record.id, weight: offered.weight })
}

/// Asks an instance once to let a key go.
async fn ask(node: &Arc<NodeInner>, instance: Instance, claim: &messages::Claim) -> Result<Yielded, Failure> {
    let lost = |why: &dyn std::fmt::Display| Failure::unknown(Reason::ConnectionLost, why.to_string());
    let peer = node.peer(instance.candidate.node);
    let link = peer.link(node, Instant::now() + REACH_MAX).await?;
    if !link.knows.keys {
        // It is of a version that serves calls for keys as any other calls.
        return Ok(Yielded { clear_in: Some(link.id()) });
    }
    let Channel { reader, mut writer, .. } = link.session().open().await.map_err(|error| lost(&error))?;
    writer.write_all(framed::encode(kind::CLAIM, claim)).await.map_err(|error| lost(&error))?;
    match Frames::new(reader, ANSWER_BYTES_MAX).first().await.map_err(|error| lost(&error))? {
        Some(RawFrame { kind: kind::YIELDED, payload }) => {
            let yielded = framed::decode_yielded(payload).map_err(|error| lost(&error))?;
            node.learn_epoch(yielded.epoch);
            Ok(Yielded { clear_in: yielded.is_clear.then(|| link.id()) })
        }
        Some(RawFrame { kind: other, .. }) => Err(lost(&FrameError::Unexpected(other))),
        None => Err(lost(&"the peer closed the channel")),
    }
}

/// Answers the claim of a peer, when the key is free here.
pub(super) fn answer(
    node: &Arc<NodeInner>,
    peer: NodeId,
    claim: messages::Claim,
    mut writer: ChannelWriter,
) -> Work {
    let node = Arc::clone(node);
    Box::pin(async move {
        node.learn_epoch(claim.epoch);
        let is_clear = match node.endpoint_with_keys(&claim.service) {
            Some(endpoint) => tokio::select! {
                biased;
                is_clear = endpoint.yield_key(peer, claim.key.into(), claim.view) => is_clear,
                // The peer has given up.
                _ = writer.stopped() => return Ok(()),
            },
            None => true,
        };
        let answer = messages::Yielded { is_clear, epoch: node.epoch.load(Relaxed) };
        // Fails if the peer has given up, or is gone.
        if writer.write_all(framed::encode(kind::YIELDED, &answer)).await.is_ok() {
            drop(writer.finish());
        }
        Ok(())
    })
}

// === impl NodeInner ===

impl KeyHost for NodeInner {
    fn directory_version(&self) -> u64 {
        self.directory().version()
    }

    fn instances(&self, service: &str) -> Instances {
        let snapshot = self.snapshot();
        let instance = |record: &Arc<NodeRecord>| {
            let candidate = candidate(record, service)?;
            Some(Instance { candidate, incarnation: record.incarnation })
        };
        let all = snapshot.nodes().filter_map(instance).collect();
        Instances { own: self.id(), owners: self.key_owners(&snapshot, service), all }
    }

    fn goes_on(&self, instance: &Instance) -> bool {
        let record = self.snapshot();
        let record = record.node(instance.candidate.node);
        record.is_some_and(|record| record.incarnation == instance.incarnation)
    }

    fn name_of(&self, node: NodeId) -> String {
        Self::name_of(self, node)
    }

    fn session_with(&self, node: NodeId) -> Option<SessionId> {
        Some(self.known_peer(node)?.current()?.id())
    }

    fn follow_changes(&self) -> Following {
        Self::follow_changes(self)
    }

    fn knows_mesh(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            loop {
                let mut changes = Self::follow_changes(&self);
                let time = self.time_to_learn();
                if time.is_zero() {
                    return;
                }
                tokio::select! {
                    biased;
                    () = sleep(time) => {}
                    () = changes.changed() => {}
                }
            }
        })
    }

    fn claim(self: Arc<Self>, from: Instance, mut claim: messages::Claim) -> BoxFuture<'static, Yielded> {
        Box::pin(async move {
            loop {
                claim.epoch = self.epoch.load(Relaxed);
                match ask(&self, from, &claim).await {
                    Ok(yielded) => return yielded,
                    // It may have restarted, or is gone.
                    Err(_failure) => sleep(PAUSE).await,
                }
            }
        })
    }

    fn next_epoch(&self) -> u64 {
        let now = self.clock().now_ms().saturating_mul(1000);
        let next = |last: u64| now.max(last + 1);
        let last = self.epoch.fetch_update(Relaxed, Relaxed, |last| Some(next(last)));
        next(last.unwrap_or_else(|last| last))
    }
}
