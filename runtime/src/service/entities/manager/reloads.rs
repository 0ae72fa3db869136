//! Finds and reloads the entities that were active elsewhere while this instance was declared dead.
//!
//! A *review* checks whether this instance may have been declared dead. `absences.rs` then decides which
//! instances to query. Entities run no calls until those instances have replied: they wait at a *gate*, which
//! is open only while its lease is valid (see `gate.rs`).

use std::{collections::BTreeMap, sync::Arc};

use qmesh_transport::NodeId;
use tokio::time::Instant;

use super::EntityManager;
use crate::{
    events::MeshEvent,
    service::entities::{
        Event,
        absences::{Absences, Query, Review, Staleness},
        gate::GateLease,
    },
    task::{self},
    wire::key_messages::{KeyQuestionBody, TakeoverQuestion, Takeovers},
};

/// The entity manager's state for detecting takeovers.
#[derive(Debug, Default)]
pub(super) struct Reloads {
    /// The state of the other nodes as of the last review.
    absences: Absences,
    /// The gate lease that the last review computed.
    reviewed: Option<GateLease>,
    /// When the manager reviews next. Regular reviews ensure that the lease expires only after a process
    /// pause.
    next_at: Option<Instant>,
    pending: BTreeMap<NodeId, PendingQuery>,
    /// The number of queries so far, used to assign sequence numbers.
    queries_sent: u64,
}

/// A query in flight.
#[derive(Debug)]
struct PendingQuery {
    query: Query,
    number: u64,
    /// Until when entities wait for the reply, if they are waiting.
    awaited_until: Option<Instant>,
    _task: task::Owned,
}

impl Reloads {
    /// An instance whose reply all entities are waiting for.
    pub(super) fn awaited(&self) -> Option<NodeId> {
        self.pending
            .values()
            .find(|pending| pending.awaited_until.is_some())
            .map(|pending| pending.query.node)
    }

    pub(super) const fn next_at(&self) -> Option<Instant> {
        self.next_at
    }
}

impl EntityManager {
    /// Checks whether this instance may have been declared dead, and opens or closes the gate.
    pub(super) fn review(&mut self) {
        let (core, now) = (Arc::clone(&self.parts.core), Instant::now());
        let (host, gossip) = (&*core.host, core.host.gossip());
        // The shortest pause after which this node may have been declared dead. The last heartbeat may have
        // been sent a whole interval before the pause.
        let pause_min = gossip.silence_min.saturating_sub(gossip.interval).max(gossip.interval * 2);
        let lease = GateLease { version: host.mesh_version(), until: now + pause_min };
        let before = self.reloads.reviewed.replace(lease);
        self.reloads.next_at = Some(now + gossip.interval);
        if before.is_some_and(|before| before.until <= now) {
            self.apply_review(self.reloads.absences.after_pause());
        }
        if before.is_none_or(|before| before.version != lease.version) {
            let review = self.reloads.absences.review(host, &core.name, gossip.dead_grace, now);
            self.parts
                .activations
                .history()
                .arrivals
                .retain(|node, _| self.reloads.absences.is_present(*node));
            self.apply_review(review);
        }
        for node in self.parts.activations.take_absence_reports() {
            if self.reloads.pending.contains_key(&node) {
                // Defer the report until the pending query's reply arrives. If a report replaced the query,
                // two instances could keep triggering each other's queries forever.
                self.parts.activations.record_absence_report(node);
            } else {
                self.ask(Query { node, has_arrived: false, staleness_without_reply: Staleness::Possible });
            }
        }
        let (Reloads { pending, absences, .. }, mut staleness) = (&mut self.reloads, Staleness::None);
        pending.retain(|node, pending| {
            let is_reachable = absences.is_present(*node) || host.session_with(*node).is_some();
            if pending.awaited_until.take_if(|until| *until <= now || !is_reachable).is_some() {
                staleness = staleness.max(pending.query.staleness_without_reply);
            }
            is_reachable
        });
        self.mark_all_stale(staleness, u64::MAX);
        self.signals.gate.set(self.reloads.awaited().is_none().then_some(lease));
    }

    fn apply_review(&mut self, Review { queries, staleness }: Review) {
        self.mark_all_stale(staleness, u64::MAX);
        for query in queries {
            self.ask(query);
        }
    }

    /// Sends a takeover query to another instance.
    fn ask(&mut self, mut query: Query) {
        let (core, node) = (&self.parts.core, query.node);
        core.keys().forget();
        if self.entities.is_empty() && !self.parts.activations.has_ever_activated() {
            return;
        }
        if query.has_arrived {
            self.parts.activations.history().arrivals.insert(node, core.host.next_epoch(0));
        }
        // Replace any earlier query, because its reply may predate the event that caused the new query.
        let mut until = Instant::now() + core.host.gossip().silence_min;
        if let Some(earlier) = self.reloads.pending.remove(&node) {
            // Keep the earlier time limit, so that a node that keeps reconnecting cannot keep the gate
            // closed. After a process pause, the earlier limit has passed, and the new limit applies.
            until = earlier.awaited_until.filter(|earlier| *earlier > Instant::now()).unwrap_or(until);
            query.has_arrived |= earlier.query.has_arrived;
            query.staleness_without_reply =
                query.staleness_without_reply.max(earlier.query.staleness_without_reply);
        }
        self.reloads.queries_sent += 1;
        let (service, epoch) = (core.name.to_string(), core.host.latest_epoch());
        let body =
            KeyQuestionBody::Takeovers(TakeoverQuestion { service, epoch, was_absent: query.has_arrived });
        let (request, sender, number) =
            (Arc::clone(&core.host).ask(node, body), self.signals.events.clone(), self.reloads.queries_sent);
        let task = task::spawn(async move {
            let takeovers = request.await.answer.takeovers;
            // Ignore a send error, which means that the service has stopped.
            drop(sender.send(Event::Answered { node, number, takeovers }).await);
        });
        let awaited_until = (!self.entities.is_empty()).then_some(until);
        self.reloads.pending.insert(node, PendingQuery { query, number, awaited_until, _task: task });
    }

    /// Handles the reply to a takeover query. `takeovers` is `None` if the reply lacks the list.
    pub(super) fn answered(&mut self, node: NodeId, number: u64, takeovers: Option<Takeovers>) {
        let Some(pending) = self.reloads.pending.get(&node).filter(|pending| pending.number == number) else {
            return;
        };
        let staleness_without_reply = pending.query.staleness_without_reply;
        self.reloads.pending.remove(&node);
        let Some(Takeovers { keys, forgotten }) = takeovers else {
            return self.mark_all_stale(staleness_without_reply, u64::MAX);
        };
        self.mark_all_stale(Staleness::Likely, forgotten);
        let (core, mut entities) = (&self.parts.core, 0);
        core.host.observe_epoch(keys.values().copied().fold(forgotten, u64::max));
        for (key, until) in keys {
            if let Some(entity) = self.entities.get_mut(&*key) {
                entities += u64::from(entity.mark_stale(Staleness::Certain, until));
            }
        }
        if entities > 0 {
            let (service, peer) = (core.name.to_string(), core.host.name_of(node));
            core.host.events().emit_limited(&core.job_log, || MeshEvent::EntitiesSuperseded {
                service,
                peer,
                entities,
            });
        }
    }

    /// Marks the activations that started before the given epoch as stale.
    fn mark_all_stale(&mut self, staleness: Staleness, before: u64) {
        if staleness != Staleness::None && before > 0 && self.parts.definition.has_store() {
            for entity in self.entities.values_mut() {
                entity.mark_stale(staleness, before);
            }
        }
    }
}
