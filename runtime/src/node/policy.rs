//! A node's copy of the traffic policy: verifies it, obeys it, stores it, and passes it on.
//!
//! Nodes merge their signed texts (`policy/signed.rs`), and the verdicts on canaries travel with them. A node that
//! cannot read the result passes it on, and keeps obeying the last policy that it could read.

mod effects;
mod stored;

use std::{convert::Infallible, sync::Arc};

use futures_util::future::BoxFuture;
use qmesh_transport::PolicySignatureError;

use crate::{
    events::{self, MeshEvent},
    node::{
        NodeInner,
        known_policy::{Known, ORPHANED, Rejection, Transfer},
        spread::{self, Spreading},
    },
    policy::{
        canary::Verdict,
        edit::MeshView,
        entry::Entries,
        in_force::InForce,
        signed::{Text, Texts},
    },
    report::policy::NodePolicy,
    task::Changes,
    wire::{
        control,
        link::Link,
        messages::{PolicyStamp, control::Kind},
    },
};

/// Fetches newer policies and verdicts as peers announce them, and follows the directory.
pub(crate) async fn run(node: &NodeInner) -> Infallible {
    let announcements = node.parts.policy.announced.follow();
    tokio::select! {
        biased;
        never = spread::run(node, Spreading { announcements, lack: NodeInner::lacks_policy_from, fetch }) => never,
        never = effects::announce_weights(node) => never,
    }
}

fn fetch<'a>(node: &'a NodeInner, link: &'a Link) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let Some(failures) = node.lacks_policy_from(link) else { return };
        let (announced, own) = (link.announced_policy.lock().stamp, node.parts.policy.known.lock().announced);
        let peer = link.session().peer().name();
        let adopted = node.control().fetch_policy(link, own).await.map(|it| node.adopt_transfer(peer, it));
        if let Err(why) = &adopted {
            tracing::debug!(target: "qmesh::runtime", peer, %why, "no policy was received");
        }
        let mut state = link.announced_policy.lock();
        state.failures = if adopted == Ok(true) { 0 } else { failures.saturating_add(1) };
        // The peer may have fewer verdicts than this node, so the stamps can still differ.
        if adopted == Ok(true) && state.stamp == announced {
            state.stamp = PolicyStamp::default();
        }
    })
}

impl NodeInner {
    pub(crate) fn policy(&self) -> Arc<InForce> {
        self.parts.policy.in_force.load_full()
    }

    pub(crate) fn policy_changes(&self) -> &Arc<Changes> {
        &self.parts.policy.changed
    }

    /// What this node has, for a recipient that has the root CA's text with the digest `known`, and the set `texts`.
    pub(crate) fn policy_transfer(&self, known: u64, texts: Option<u64>) -> Transfer {
        let own = self.parts.policy.known.lock();
        let PolicyStamp { number, digest, texts: id, .. } = own.announced;
        let lacks_some = texts.map_or(digest != known, |texts| texts != id);
        let text = |text: &Text| lacks_some.then(|| text.signed.text().to_owned());
        Transfer {
            number,
            digest,
            policy: own.texts.root().and_then(text),
            others: own.texts.others().filter_map(|it| text(it)).collect(),
            texts: Some(id),
            mesh: MeshView::default(),
            verdicts: own.verdicts.values().cloned().collect(),
            has_orphans: !own.orphans.is_empty(),
            is_orphaned: own.texts.root().is_none() && own.orphans.root().is_some(),
        }
    }

    /// Which policy this node has. What it means for services is left empty.
    pub(crate) fn known_policy(&self) -> NodePolicy {
        let Known { announced: PolicyStamp { number, digest, .. }, texts, unreadable, unstored, .. } =
            &*self.parts.policy.known.lock();
        let (unreadable, unstored, texts) =
            (unreadable.clone(), unstored.clone(), Some((texts.number(), texts.id())));
        NodePolicy { number: *number, digest: *digest, texts, unreadable, unstored, ..NodePolicy::default() }
    }

    /// The policy as version a7e3c939 obeys it. `None` if it has a change that only an operator has signed.
    pub(crate) fn policy_of_older_nodes(&self) -> Option<InForce> {
        let Known { texts, verdicts, .. } = &*self.parts.policy.known.lock();
        if texts.iter().any(|it| it.signed.grant().is_some()) {
            return None;
        }
        let entries = texts.root().and_then(|it| it.document_entries().ok()).unwrap_or_default();
        Some(InForce::new(0, &entries, verdicts, self.clock().now_ms()).unwrap_or_default())
    }

    /// Adopts a client's change, provided that it was made from this node's policy.
    pub(crate) fn submit_policy(
        &self,
        text: &str,
        replaces: u64,
        texts: Option<u64>,
    ) -> Result<(), Rejection> {
        let text = self.verify_text(text)?;
        if text.signed.grant().is_some_and(|grant| grant.revoked_at(&self.revocations().lists()).is_some()) {
            return Err(PolicySignatureError::Revoked.into());
        }
        self.update_policy(|known| {
            if known.announced.digest != replaces || texts.is_some_and(|id| id != known.announced.texts) {
                return Err(Rejection::Conflict);
            }
            known.check_submitted(&text, self.clock().now_ms())?;
            known.add([text]);
            Ok(())
        })
    }

    /// Adopts this node's own verdict as a judge.
    pub(crate) fn submit_verdict(&self, verdict: Verdict) {
        self.update_policy(|known| known.merge([verdict]));
    }

    fn verify_text(&self, text: &str) -> Result<Arc<Text>, Rejection> {
        let signed = self.current_credentials().read_change(text)?;
        if signed.follows_revocation(&self.revocations().lists()) {
            return Err(PolicySignatureError::Revoked.into());
        }
        Ok(Text::read(signed)?)
    }

    /// Adopts what a peer has. Returns `false` if one of its texts does not verify.
    fn adopt_transfer(&self, peer: &str, Transfer { policy, others, verdicts, .. }: Transfer) -> bool {
        let own = self.parts.policy.known.lock().texts.clone();
        let new = policy.iter().chain(&others).filter(|text| own.iter().all(|it| it.signed.text() != *text));
        let texts: Vec<_> = new.map(|text| self.verify_text(text)).collect();
        let error = texts.iter().find_map(|it| it.as_ref().err());
        if let Some(error) = error {
            let event = || MeshEvent::RecordRejected { from: peer.to_owned(), reason: events::why(error) };
            self.events().emit_limited(&self.events().rejected_records, event);
        }
        self.update_policy(|known| {
            known.add(texts.iter().flatten().cloned());
            known.merge(verdicts);
        });
        error.is_none()
    }

    /// Sets aside the texts whose signer is no longer trusted, after a change of the roots or revocations.
    pub(super) fn reverify_policy(&self) {
        let has_new_orphans = self.update_policy(|known| {
            let (trusted, orphans): (Vec<_>, Vec<_>) =
                known.texts.iter().cloned().partition(|it| self.verify_text(it.signed.text()).is_ok());
            (known.texts, known.orphans) = (Texts::of(trusted), known.orphans.with(orphans.iter().cloned()));
            !orphans.is_empty()
        });
        if has_new_orphans {
            // The peers may still have what these texts replaced.
            self.links().iter().for_each(|link| link.announced_policy.lock().stamp.texts = u64::MAX);
            self.parts.policy.announced.bump();
        }
    }

    /// Aborts the canaries whose deadline has passed.
    pub(crate) fn check_canary_deadlines(&self) {
        if self.policy().has_overdue_canary(self.clock().now_ms()) {
            self.update_policy(|_| ());
        }
    }

    /// Runs a change. If it has an effect, applies the result, announces it and stores it.
    fn update_policy<T>(&self, change: impl FnOnce(&mut Known) -> T) -> T {
        let mut known = self.parts.policy.known.lock();
        let (stamp, before) = (known.announced, self.policy());
        let result = change(&mut known);
        let entries = known.entries();
        let mut rollouts = entries.rollouts();
        rollouts.extend(before.rollouts.iter().map(|(service, it)| (service.clone(), it.canary.rollout)));
        known.verdicts.retain(|rollout, _| rollouts.contains(rollout));
        known.announced = known.stamp();
        if known.announced == stamp && !before.has_overdue_canary(self.clock().now_ms()) {
            return result;
        }
        let has_new_texts = known.announced.texts != stamp.texts;
        self.install(&mut known, &entries, has_new_texts);
        let in_force = self.policy();
        self.services_changed();
        self.parts.policy.changed.bump();
        self.links().iter().for_each(|link| announce(link, known.announced));
        known.unstored = self
            .store_policy(&known)
            .err()
            .or_else(|| (!known.orphans.is_empty()).then(|| ORPHANED.to_owned()));
        drop(known);
        // The program's own policies run here, so the lock has to be free.
        if has_new_texts {
            self.reauthorize();
            if before.drained != in_force.drained {
                self.announce_drains(&before, &in_force);
            }
        }
        result
    }

    fn install(&self, known: &mut Known, entries: &Entries, has_new_texts: bool) {
        let (before, now_ms) = (self.policy(), self.clock().now_ms());
        let number = known.texts.number().max(known.orphans.number());
        let read = known
            .texts
            .check_readable()
            .and_then(|()| InForce::new(number, entries, &known.verdicts, now_ms));
        known.unreadable = read.as_ref().err().map(events::why);
        if has_new_texts {
            self.events().emit(match known.unreadable.clone() {
                None => MeshEvent::PolicyApplied { number },
                Some(why) => MeshEvent::PolicyUnreadable { number, why },
            });
        }
        if read.is_ok() {
            known.obeyed = known.texts.iter().chain(known.orphans.iter()).cloned().collect();
        }
        // New verdicts also apply to the last readable policy.
        if let Ok(in_force) =
            read.or_else(|_| InForce::new(before.number, &before.entries, &known.verdicts, now_ms))
        {
            self.report_changes(&before, &in_force);
            self.parts.policy.in_force.store(Arc::new(in_force.continuing(&before)));
        }
    }

    /// Announces weight 0 for the drained services, which moves their keys and also reaches older callers.
    fn announce_drains(&self, before: &InForce, in_force: &InForce) {
        for service in self.own_service_names() {
            match [before, in_force].map(|policy| policy.is_drained(self.name(), &service)) {
                [false, true] => self.events().emit(MeshEvent::ServiceDrained { service }),
                [true, false] => self.events().emit(MeshEvent::ServiceUndrained { service }),
                _ => {}
            }
        }
        self.update_weights();
    }

    /// Tells a new peer what this node has.
    pub(crate) fn announce_policy(&self, link: &Link) {
        let known = self.parts.policy.known.lock();
        if !known.texts.is_empty() {
            announce(link, known.announced);
        }
    }

    pub(crate) fn handle_announced_policy(&self, link: &Link, stamp: PolicyStamp) {
        link.announced_policy.lock().stamp = stamp;
        if self.lacks_policy_from(link).is_some() {
            self.parts.policy.announced.bump();
        }
    }

    /// See [`Spreading::lack`].
    fn lacks_policy_from(&self, link: &Link) -> Option<u32> {
        let theirs = *link.announced_policy.lock();
        // The peer's revocations come first, because its policy may end a lockout.
        if theirs.stamp == PolicyStamp::default() || self.lacks_list_from(link) {
            return None;
        }
        let own = self.parts.policy.known.lock().announced;
        let order = (theirs.stamp.number, theirs.stamp.digest).cmp(&(own.number, own.digest));
        let has_other_verdicts = ![0, own.verdicts].contains(&theirs.stamp.verdicts);
        let has_other_texts = ![0, own.texts].contains(&theirs.stamp.texts);
        (order.is_gt() || has_other_texts || (order.is_eq() && has_other_verdicts)).then_some(theirs.failures)
    }
}

fn announce(link: &Link, stamp: PolicyStamp) {
    control::send(&link.control, Kind::Policy(stamp));
}
