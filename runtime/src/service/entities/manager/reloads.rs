//! Finds and reloads the entities that were active elsewhere while this instance was declared dead.
//!
//! `absences.rs` decides which instances to query. The gate stays closed until they have replied.

use std::{collections::BTreeMap, sync::Arc};

use qmesh_transport::NodeId;
use tokio::time::Instant;

use super::EntityManager;
use crate::{
    events::MeshEvent,
    service::{
        Serve,
        entities::{
            Event,
            absences::{Absences, Question, Review, Staleness},
            gate::Opening,
        },
    },
    task::{self, Executor},
    wire::key_messages::{TakeoverQuestion, Takeovers, Topic},
};

/// The entity manager's state for detecting takeovers.
#[derive(Debug, Default)]
pub(super) struct Reloads {
    absences: Absences,
    /// The last review.
    reviewed: Option<Opening>,
    /// When the manager reviews next. Regular reviews ensure that the opening expires only after a process
    /// pause.
    next_at: Option<Instant>,
    asked: BTreeMap<NodeId, Asked>,
    /// The number of queries so far, used to assign sequence numbers.
    count: u64,
}

/// A query in flight.
#[derive(Debug)]
struct Asked {
    question: Question,
    number: u64,
    /// Until when entities wait for the reply, if they are waiting.
    awaited_until: Option<Instant>,
    _task: task::Owned,
}

impl Reloads {
    /// An instance whose reply all entities are waiting for.
    pub(super) fn awaited(&self) -> Option<NodeId> {
        self.asked.values().find(|asked| asked.awaited_until.is_some()).map(|asked| asked.question.node)
    }

    pub(super) const fn next_at(&self) -> Option<Instant> {
        self.next_at
    }
}

impl<C: Serve<S>, S: Send + 'static> EntityManager<C, S> {
    /// Checks whether this instance may have been declared dead, and opens or closes the gate.
    pub(super) fn review(&mut self) {
        if !self.parts.blueprint.has_store() {
            return;
        }
        let (core, now) = (Arc::clone(&self.parts.core), Instant::now());
        let (host, gossip) = (&*core.host, core.host.gossip());
        // The last heartbeat may have been sent a whole interval before a pause.
        let pause_min = gossip.silence_min.saturating_sub(gossip.interval).max(gossip.interval * 2);
        let opening = Opening { version: host.mesh_version(), until: now + pause_min };
        let before = self.reloads.reviewed.replace(opening);
        self.reloads.next_at = Some(now + gossip.interval);
        if before.is_some_and(|before| before.until <= now) {
            self.follow(self.reloads.absences.after_pause());
        }
        if before.is_none_or(|before| before.version != opening.version) {
            let review = self.reloads.absences.review(host, &core.name, gossip.dead_grace, now);
            self.parts
                .activations
                .history()
                .arrivals
                .retain(|node, _| self.reloads.absences.is_present(*node));
            self.follow(review);
        }
        for node in self.parts.activations.take_notices() {
            if self.reloads.asked.contains_key(&node) {
                // Defer until the reply arrives. Two instances that replaced their queries would notify each
                // other forever.
                self.parts.activations.add_notice(node);
            } else {
                self.ask(Question { node, has_arrived: false, unanswered: Staleness::Possible });
            }
        }
        let (Reloads { asked, absences, .. }, mut staleness) = (&mut self.reloads, Staleness::None);
        asked.retain(|node, asked| {
            let is_there = absences.is_present(*node) || host.session_with(*node).is_some();
            if asked.awaited_until.take_if(|until| *until <= now || !is_there).is_some() {
                staleness = staleness.max(asked.question.unanswered);
            }
            is_there
        });
        self.mark_all(staleness, u64::MAX);
        self.signals.gate.set(self.reloads.awaited().is_none().then_some(opening));
    }

    fn follow(&mut self, Review { questions, staleness }: Review) {
        self.mark_all(staleness, u64::MAX);
        for question in questions {
            self.ask(question);
        }
    }

    fn ask(&mut self, mut question: Question) {
        let (core, node) = (&self.parts.core, question.node);
        core.keys().forget();
        if self.entities.is_empty() && !self.parts.activations.has_any_begun() {
            return;
        }
        if question.has_arrived {
            self.parts.activations.history().arrivals.insert(node, core.host.next_epoch(0));
        }
        // The reply to an earlier query may predate the cause of this query.
        let mut until = Instant::now() + core.host.gossip().silence_min;
        if let Some(earlier) = self.reloads.asked.remove(&node) {
            // A node that keeps reconnecting must not keep the gate closed. After a process pause, the
            // earlier time has passed.
            until = earlier.awaited_until.filter(|earlier| *earlier > Instant::now()).unwrap_or(until);
            question.has_arrived |= earlier.question.has_arrived;
            question.unanswered = question.unanswered.max(earlier.question.unanswered);
        }
        self.reloads.count += 1;
        let (service, epoch) = (core.name.to_string(), core.host.latest_epoch());
        let topic = Topic::Takeovers(TakeoverQuestion { service, epoch, was_absent: question.has_arrived });
        let (asking, sender, number) =
            (Arc::clone(&core.host).ask(node, topic), self.sender.clone(), self.reloads.count);
        let task = task::spawn_at(&Executor::Ambient, async move {
            let takeovers = asking.await.answer.takeovers;
            // Fails if the service has stopped.
            drop(sender.send(Event::Answered { node, number, takeovers }).await);
        });
        let awaited_until = (!self.entities.is_empty()).then_some(until);
        self.reloads.asked.insert(node, Asked { question, number, awaited_until, _task: task });
    }

    /// Handles an instance's list of takeovers. Older versions send no list.
    pub(super) fn answered(&mut self, node: NodeId, number: u64, takeovers: Option<Takeovers>) {
        let Some(asked) = self.reloads.asked.get(&node).filter(|asked| asked.number == number) else {
            return;
        };
        let unanswered = asked.question.unanswered;
        self.reloads.asked.remove(&node);
        let Some(Takeovers { keys, forgotten }) = takeovers else {
            return self.mark_all(unanswered, u64::MAX);
        };
        self.mark_all(Staleness::Likely, forgotten);
        let (core, mut entities) = (&self.parts.core, 0);
        core.host.observe_epoch(keys.values().copied().fold(forgotten, u64::max));
        for (key, until) in keys {
            if let Some(entity) = self.entities.get_mut(&*key) {
                entities += u64::from(entity.mark(Staleness::Certain, until));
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
    fn mark_all(&mut self, staleness: Staleness, before: u64) {
        if staleness != Staleness::None && before > 0 {
            for entity in self.entities.values_mut() {
                entity.mark(staleness, before);
            }
        }
    }
}
