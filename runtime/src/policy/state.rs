//! A node's copy of the traffic policy: verifies each change, puts it in force, and stores it.
//!
//! Nodes merge their signed texts (`policy/signed.rs`), and the verdicts on canaries travel with them. A node that
//! cannot read the result passes it on, and keeps obeying the last policy that it could read.

mod known;
mod stored;

use std::{
    fs, io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};

use arc_swap::ArcSwap;
use parking_lot::{Mutex, MutexGuard};
use qmesh_transport::{Credentials, PolicySignatureError, RevocationList, files};

pub(crate) use self::known::{ORPHANED, Rejection, Stamp, Transfer};
use self::{known::Known, stored::Stored};
use crate::{
    events::{self, EventLog, MeshEvent},
    policy::{
        canary::{Progress, Verdict},
        edit::MeshView,
        in_force::InForce,
        signed::{Text, Texts},
    },
    report::policy::NodePolicy,
    task::Changes,
};

/// Maximum `policy_changed` events for one update of the policy. A node that was away reports only the latest changes.
const CHANGE_EVENTS_MAX: usize = 16;
const LOST: &str = "its stored policy is lost, so apply it again";

/// The policy of a node.
#[derive(Debug, Default)]
pub(crate) struct PolicyState {
    in_force: ArcSwap<InForce>,
    /// Locked for the whole of each change, so that no status reports a policy before it is stored.
    known: Mutex<Known>,
    is_lost: AtomicBool,
    /// Notified when the policy in force or a verdict has changed.
    pub(crate) changed: Arc<Changes>,
}

/// The policy of a node at one instant.
pub(crate) struct PolicySnapshot {
    /// Which policy it is. What it means for services is left empty.
    pub(crate) report: NodePolicy,
    pub(crate) in_force: Arc<InForce>,
}

/// The node, as its policy sees it.
pub(crate) trait Host {
    fn credentials(&self) -> Credentials;
    fn revocation_lists(&self) -> Vec<RevocationList>;
    fn now_ms(&self) -> u64;
    fn events(&self) -> &EventLog;
    fn folder(&self) -> Option<&Path>;
    /// Tells clients and peers of a change. The state is locked, which keeps the stamps in order.
    fn announce(&self, stamp: Stamp);
    /// Applies new rules to the services. The program's own policies run here, so the state is not locked.
    fn enforce(&self, before: &InForce, in_force: &InForce);
}

impl PolicyState {
    pub(crate) fn in_force(&self) -> Arc<InForce> {
        self.in_force.load_full()
    }

    /// Whether a policy file is in force. A drain also has a policy number, but says nothing about access.
    pub(crate) fn has_file(&self) -> bool {
        self.in_force.load().unix_ms > 0
    }

    /// Whether the stored policy was unreadable at the start, and has not been replaced.
    pub(crate) fn is_lost(&self) -> bool {
        self.is_lost.load(SeqCst)
    }

    /// Reads the latest stamp. No later one is announced until `read` returns.
    pub(crate) fn with_stamp<T>(&self, read: impl FnOnce(Stamp) -> T) -> T {
        let known = self.known.lock();
        read(known.announced)
    }

    /// What this node has, for a recipient that has the set `texts`.
    pub(crate) fn transfer(&self, texts: u64) -> Transfer {
        let own = self.known.lock();
        let Stamp { number, digest, texts: id, .. } = own.announced;
        let lacks_some = texts != id;
        let text = |text: &Text| lacks_some.then(|| text.signed.text().to_owned());
        Transfer {
            number,
            digest,
            policy: own.texts.root().and_then(text),
            others: own.texts.others().filter_map(|it| text(it)).collect(),
            texts: id,
            mesh: MeshView::default(),
            verdicts: own.verdicts.values().cloned().collect(),
            has_orphans: !own.orphans.is_empty(),
            is_orphaned: own.texts.root().is_none() && own.orphans.root().is_some(),
        }
    }

    /// Reads the policy's number and its rules atomically, so that a status never mixes two policies.
    pub(crate) fn snapshot(&self) -> PolicySnapshot {
        let known = self.known.lock();
        let report = NodePolicy {
            number: known.announced.number,
            digest: known.announced.digest,
            texts: (known.texts.number(), known.texts.id()),
            unreadable: known.unreadable.clone(),
            unstored: known.unstored.clone(),
            ..NodePolicy::default()
        };
        PolicySnapshot { report, in_force: self.in_force() }
    }

    /// Adopts a client's change, provided that it was made from this node's policy.
    pub(crate) fn submit(&self, host: &dyn Host, text: &str, texts: u64) -> Result<(), Rejection> {
        let text = verify(host, text)?;
        if text.signed.grant().is_some_and(|grant| grant.revoked_at(&host.revocation_lists()).is_some()) {
            return Err(PolicySignatureError::Revoked.into());
        }
        self.update(host, |known| {
            if texts != known.announced.texts {
                return Err(Rejection::Conflict);
            }
            known.check_submitted(&text, host.now_ms())?;
            known.add([text]);
            Ok(())
        })
    }

    /// Adopts this node's own verdict as a judge.
    pub(crate) fn submit_verdict(&self, host: &dyn Host, verdict: Verdict) {
        self.update(host, |known| known.merge([verdict]));
    }

    /// Adopts what a peer has. Returns `false` if one of its texts does not verify.
    pub(crate) fn adopt(&self, host: &dyn Host, peer: &str, transfer: Transfer) -> bool {
        let Transfer { policy, others, verdicts, .. } = transfer;
        let own = self.known.lock().texts.clone();
        let new = policy.iter().chain(&others).filter(|text| own.iter().all(|it| it.signed.text() != *text));
        let texts: Vec<_> = new.map(|text| verify(host, text)).collect();
        let error = texts.iter().find_map(|it| it.as_ref().err());
        if let Some(error) = error {
            let event = || MeshEvent::RecordRejected { from: peer.to_owned(), reason: events::why(error) };
            host.events().emit_limited(&host.events().rejected_records, event);
        }
        self.update(host, |known| {
            known.add(texts.iter().flatten().cloned());
            known.merge(verdicts);
        });
        error.is_none()
    }

    /// Sets aside the texts whose signer is no longer trusted, after a change of the roots or revocations.
    /// Returns whether there were any.
    pub(crate) fn reverify(&self, host: &dyn Host) -> bool {
        self.update(host, |known| {
            let (trusted, orphans): (Vec<_>, Vec<_>) =
                known.texts.iter().cloned().partition(|it| verify(host, it.signed.text()).is_ok());
            (known.texts, known.orphans) = (Texts::of(trusted), known.orphans.with(orphans.iter().cloned()));
            !orphans.is_empty()
        })
    }

    /// Aborts the canaries whose deadline has passed, and shortens faults after a step of the clock.
    pub(crate) fn check_deadlines(&self, host: &dyn Host) {
        if self.in_force().is_outdated(host.now_ms()) {
            self.update(host, |_| ());
        }
    }

    /// Runs a change. If it has an effect, applies the result, announces it and stores it.
    fn update<T>(&self, host: &dyn Host, change: impl FnOnce(&mut Known) -> T) -> T {
        let mut known = self.known.lock();
        let stamp = known.announced;
        let before = self.in_force();
        let result = change(&mut known);
        self.finish_update(host, known, stamp, &before);
        result
    }

    fn finish_update(
        &self,
        host: &dyn Host,
        mut known: MutexGuard<'_, Known>,
        stamp: Stamp,
        before: &InForce,
    ) {
        // Finding the rollouts parses the history of the file.
        if known.stamp() != stamp {
            let mut rollouts = known.entries().rollouts();
            rollouts.extend(before.rollouts.iter().map(|(service, it)| (service.clone(), it.canary.rollout)));
            known.verdicts.retain(|rollout, _| rollouts.contains(rollout));
            known.announced = known.stamp();
        }
        if known.announced == stamp && !before.is_outdated(host.now_ms()) {
            return;
        }
        let has_new_texts = known.announced.texts != stamp.texts;
        self.install(host, &mut known, has_new_texts);
        let in_force = self.in_force();
        host.announce(known.announced);
        self.changed.bump();
        let orphaned = (!known.orphans.is_empty()).then(|| ORPHANED.to_owned());
        known.unstored = self.store(host, &known).err().or(orphaned);
        drop(known);
        if has_new_texts {
            host.enforce(before, &in_force);
        }
    }

    fn install(&self, host: &dyn Host, known: &mut Known, has_new_texts: bool) {
        let (before, now_ms) = (self.in_force(), host.now_ms());
        let number = known.texts.number().max(known.orphans.number());
        let read = known
            .texts
            .check_readable()
            .and_then(|()| InForce::new(number, &known.entries(), &known.verdicts, now_ms));
        known.unreadable = read.as_ref().err().map(events::why);
        if has_new_texts {
            host.events().emit(match known.unreadable.clone() {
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
            report_changes(host.events(), &before, &in_force);
            self.in_force.store(Arc::new(in_force.continuing(&before)));
        }
    }

    fn store(&self, host: &dyn Host, known: &Known) -> Result<(), String> {
        let Some(path) = host.folder().map(|it| it.join(stored::FILE)) else { return Ok(()) };
        // If a drain replaced the damaged file, the next start would not know of the loss.
        if self.is_lost() && !self.has_file() {
            return Err(LOST.to_owned());
        }
        self.is_lost.store(false, SeqCst);
        let json = serde_json::json!(Stored::of(known)).to_string();
        files::write(&path, json, files::Access::Default).map_err(|error| {
            let error = format!("{}: {error}", path.display());
            tracing::error!(target: "qmesh::runtime", %error, "the policy was not stored");
            events::why(format_args!("it cannot store the policy: {error}"))
        })
    }

    /// Reads the stored policy when the node starts. A damaged file locks the node out, until a peer or an
    /// operator supplies a policy.
    pub(crate) fn restore(&self, host: &dyn Host) {
        let Some(path) = host.folder().map(|it| it.join(stored::FILE)) else { return };
        let stored = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return,
            read => read.map_err(|error| error.to_string()).and_then(|json| Stored::parse(&json)),
        };
        if let Err(why) = stored.and_then(|it| self.adopt_stored(host, it)) {
            tracing::warn!(target: "qmesh::runtime", why, "{} was not read", path.display());
            self.is_lost.store(true, SeqCst);
            self.known.lock().unstored = Some(events::why(format_args!("{LOST}: {why}")));
        }
    }

    fn adopt_stored(&self, host: &dyn Host, stored: Stored) -> Result<(), String> {
        let (credentials, lists) = (host.credentials(), host.revocation_lists());
        if stored.is_obsolete(&credentials) {
            self.known.lock().unstored = Some(ORPHANED.to_owned());
            return Ok(());
        }
        let read = |text: &String| {
            Text::read(credentials.read_change(text).map_err(events::why)?).map_err(events::why)
        };
        let read_all = |texts: &[String]| texts.iter().map(read).collect::<Result<Vec<_>, _>>();
        let (mut roots, others) = (read_all(&stored.policies)?, read_all(&stored.others)?);
        let unreadable = roots.pop_if(|it| !it.is_readable());
        let (orphans, texts): (Vec<_>, Vec<_>) =
            roots.into_iter().chain(others).partition(|it| it.signed.follows_revocation(&lists));
        self.update(host, |known| {
            known.add(texts);
            known.orphans = known.orphans.with(orphans);
            known.merge(stored.verdicts);
        });
        self.update(host, |known| known.add(unreadable));
        Ok(())
    }
}

fn verify(host: &dyn Host, text: &str) -> Result<Arc<Text>, Rejection> {
    let signed = host.credentials().read_change(text)?;
    if signed.follows_revocation(&host.revocation_lists()) {
        return Err(PolicySignatureError::Revoked.into());
    }
    Ok(Text::read(signed)?)
}

/// Reports who has changed what, and the rollouts that have moved on.
fn report_changes(log: &EventLog, before: &InForce, in_force: &InForce) {
    let changes: Vec<_> = in_force.entries.since(&before.entries).take(CHANGE_EVENTS_MAX).collect();
    for entry in changes.into_iter().rev() {
        let (number, by, what) = (entry.number, entry.by.clone(), events::why(entry));
        log.emit(MeshEvent::PolicyChanged { number, by, what });
    }
    for (service, rollout) in &in_force.rollouts {
        let Some(verdict) = rollout.verdict.lock().clone() else { continue };
        let has_moved = before.rollouts.get(service).is_some_and(|earlier| {
            earlier.canary.rollout == verdict.rollout && earlier.progress() < verdict.progress
        });
        if !has_moved {
            continue;
        }
        let (service, version) = (service.clone(), rollout.canary.version.clone());
        let [stable, canary] = [verdict.stable, verdict.canary]
            .map(|it| if verdict.judge.is_empty() { "not compared".to_owned() } else { it.to_string() });
        log.emit(match verdict.progress {
            Progress::Step(_) => {
                let share = verdict.progress.share(&rollout.canary).to_string();
                MeshEvent::CanaryAdvanced { service, version, share, canary, stable }
            }
            Progress::Promoted => MeshEvent::CanaryPromoted { service, version, canary, stable },
            Progress::Aborted => {
                MeshEvent::CanaryAborted { service, version, why: verdict.why, canary, stable }
            }
        });
    }
}
