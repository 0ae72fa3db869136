//! A turn: one `&mut self` call or job, whose changes commit together or not at all.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    thread,
};

use bytes::Bytes;

use super::{
    entity::{Effects, Entity, Inner},
    held::HeldReply,
    jobs::definition_of,
};
use crate::{
    call::{Failure, Reason, inherited, overrun},
    durable::{
        definition,
        definition::{Mistake, Stored},
        format::{
            record::{Delivery, Record, Reminder},
            terms,
        },
        idempotency::Keeping,
        store::StoredReply,
    },
    events,
};

/// Maximum reminders of one entity. A call that exceeds it fails, and changes nothing.
const REMINDERS_MAX: usize = 256;
/// Maximum bytes in the outbox of one entity. A call that exceeds it fails, and changes nothing.
const OUTBOX_BYTES_MAX: usize = 16 << 20;

/// A running turn. Dropping it discards the activation, because the state may be half changed.
pub(in crate::durable) struct Turn<'a> {
    pub(super) entity: &'a Arc<Entity>,
    is_finished: bool,
}

impl<'a> Turn<'a> {
    /// Starts a turn. `reminder` is the name of the reminder that it handles.
    pub(in crate::durable) fn begin(entity: &'a Arc<Entity>, reminder: Option<String>) -> Self {
        entity.gate.begin();
        entity.inner.lock().effects = Some(Effects { reminder, ..Effects::default() });
        Self { entity, is_finished: false }
    }

    /// Sets or cancels a reminder, unless the handler has done so.
    pub(in crate::durable) fn remind_by_default(&self, name: &str, due: Option<u64>) {
        if let Some(effects) = &mut self.entity.inner.lock().effects {
            effects.reminders.entry(name.to_owned()).or_insert_with(|| due.map(Reminder::at));
        }
    }

    /// Whether the handler has failed, so that its call has had no effect.
    pub(in crate::durable) fn is_rolled_back(&self) -> bool {
        self.entity.inner.lock().effects.as_ref().is_some_and(|effects| effects.is_rolled_back)
    }

    /// What the handler has requested for its response.
    pub(in crate::durable) fn keeping(&self) -> Keeping {
        self.entity.inner.lock().effects.as_ref().map(|effects| effects.response).unwrap_or_default()
    }

    /// Records why the turn's reminder, if any, has failed.
    pub(in crate::durable) fn record_error(&self, why: &str) {
        let Inner { record, effects, .. } = &mut *self.entity.inner.lock();
        let name = effects.as_ref().and_then(|effects| effects.reminder.as_ref());
        if let Some(reminder) = name.and_then(|name| record.reminders.get_mut(name)) {
            reminder.error = Some(events::why(why));
            self.entity.service.suspects.add(&self.entity.key);
        }
    }

    /// Adds the turn's changes to the entity's next commit, which releases `reply`.
    ///
    /// # Errors
    /// The changes are invalid, and are discarded. `reply` has the same error.
    pub(in crate::durable) fn finish<S: Stored>(
        self,
        state: &S,
        reply: Option<HeldReply>,
        stored: Vec<StoredReply>,
    ) -> Result<(), String> {
        let mut values = BTreeSet::new();
        let encoded = definition::encode(state).and_then(|bytes| {
            if self.stores(&bytes) {
                values = definition_of(&self.entity.service).terms(&definition::read_back::<S>(&bytes)?)?;
            }
            Ok(bytes)
        });
        self.finish_encoded(encoded, &values, reply, stored)
    }

    fn stores(&self, state: &Bytes) -> bool {
        let inner = self.entity.inner.lock();
        inner.effects.as_ref().is_some_and(|effects| stores_state(&inner, effects, state))
    }

    fn finish_encoded(
        mut self,
        state: Result<Bytes, Mistake>,
        values: &BTreeSet<String>,
        reply: Option<HeldReply>,
        stored: Vec<StoredReply>,
    ) -> Result<(), String> {
        let entity = self.entity;
        let mut inner = entity.inner.lock();
        let effects = inner.effects.take().unwrap_or_default();
        let state = match state.and_then(|state| check(&inner.record, &effects).map(|()| state)) {
            Ok(state) => state,
            Err(mistake) => {
                inner.effects = Some(effects);
                drop(inner);
                return Err(self.reject(mistake, reply));
            }
        };
        if effects.deletes {
            entity.discard();
        }
        let turn = entity.gate.end();
        self.is_finished = true;
        let new_state = stores_state(&inner, &effects, &state).then_some((entity.service.version, state));
        if effects.deletes || new_state.is_some() {
            inner.record.terms = terms::join(&entity.service.indexes, values);
        }
        apply(&mut inner, effects, new_state, turn);
        entity.set_timer(&mut inner);
        let has_output = reply.is_some() || !stored.is_empty() || !inner.deferred.is_empty();
        store_replies(entity, &mut inner, stored);
        for (reply, stored) in std::mem::take(&mut inner.deferred) {
            store_replies(entity, &mut inner, stored);
            inner.next.hold(reply);
        }
        if has_output || inner.next.is_changed || entity.gate.stored() + 1 < turn {
            entity.commit(inner, reply);
        } else {
            drop(inner);
            entity.gate.store(turn);
        }
        Ok(())
    }

    #[cold]
    fn reject(self, Mistake { reason, why }: Mistake, reply: Option<HeldReply>) -> String {
        let why = format!("the handler ran, but nothing was stored: {why}");
        let (service, key) = (&*self.entity.service.name, &*self.entity.key);
        self.entity.service.status.warn(|| tracing::warn!(target: "qmesh::durable", service, key, "{why}"));
        self.record_error(&why);
        inherited::failed(reason, &why);
        if let Some(reply) = reply {
            reply.release(Err(Failure::unknown(reason, &*why)));
        }
        why
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        if self.is_finished {
            return;
        }
        if thread::panicking() {
            self.record_error("the job panicked");
        } else if let Some(why) = overrun::reason() {
            self.record_error(&why);
        }
        self.entity.discard();
        let failure = Failure::unknown(Reason::Unavailable, "the entity's last change was not stored");
        self.entity.gate.abandon(failure.clone());
        let deferred = std::mem::take(&mut self.entity.inner.lock().deferred);
        deferred.into_iter().for_each(|(reply, _)| reply.release(Err(failure.clone())));
        let mut inner = self.entity.inner.lock();
        // Store the backoff that the reminder got before it ran.
        if inner.effects.take().is_some_and(|effects| effects.reminder.is_some()) {
            inner.next.is_changed = true;
            self.entity.commit(inner, None);
        }
    }
}

/// Adds replies to the next commit.
pub(super) fn store_replies(entity: &Entity, inner: &mut Inner, stored: Vec<StoredReply>) {
    for stored in stored {
        entity.reads.record_found(&stored.id, &stored.bytes);
        if inner.unstored.insert(stored.id.clone(), stored.bytes.clone()).is_some() {
            // The scope has changed or a deferred reply was sent, and a write has each id once.
            inner.next.replies.retain(|replaced| replaced.id != stored.id);
        }
        inner.next.replies.push(stored);
    }
}

fn check(record: &Record, effects: &Effects) -> Result<(), Mistake> {
    effects.mistake.clone().map_or(Ok(()), Err)?;
    if !effects.reminders.is_empty() {
        let kept = record.reminders.keys().filter(|name| !effects.reminders.contains_key(*name));
        let count = kept.count() + effects.reminders.values().flatten().count();
        if count > REMINDERS_MAX {
            return Err(Mistake::too_large(format!(
                "the entity has {count} reminders, and the limit is {REMINDERS_MAX}"
            )));
        }
    }
    let added: usize = effects.deliveries.iter().map(|delivery| delivery.call.bytes()).sum();
    if added > 0 && added + record.outbox_bytes() > OUTBOX_BYTES_MAX {
        return Err(Mistake::too_large(format!("the outbox exceeds its limit of {OUTBOX_BYTES_MAX} bytes")));
    }
    Ok(())
}

fn stores_state(Inner { record, baseline, .. }: &Inner, effects: &Effects, state: &Bytes) -> bool {
    // An entity with rows has a record, so that it is listed and can be deleted.
    !effects.deletes && (baseline != state || (record.state.is_none() && !effects.rows.is_empty()))
}

fn apply(inner: &mut Inner, effects: Effects, new_state: Option<(u32, Bytes)>, turn: u64) {
    let Effects { reminders, deliveries, rows, deletes, .. } = effects;
    let Inner { record, baseline, next, row_ids, .. } = inner;
    next.is_changed |= deletes || !deliveries.is_empty() || !rows.is_empty();
    for (name, reminder) in reminders {
        next.is_changed |= match reminder {
            Some(new) if record.reminders.get(&name).is_some_and(|old| old.stands_for(&new)) => false,
            Some(new) => {
                record.reminders.insert(name, new);
                true
            }
            None => record.reminders.remove(&name).is_some(),
        };
    }
    record.outbox.extend(deliveries.into_iter().map(|delivery| Delivery { turn, ..delivery }));
    if deletes {
        (record.state, record.reminders, record.rows) = Default::default();
        (next.rows, next.clears_rows) = (BTreeMap::new(), true);
        return;
    }
    if let Some((version, state)) = new_state {
        (record.version, record.state, next.is_changed) = (version, Some(state.clone()), true);
        *baseline = state;
    }
    if !rows.is_empty() {
        record.rows = row_ids.as_mut().map(|ids| {
            rows.iter().for_each(|(id, content)| ids.set(id, content.is_some()));
            ids.digest
        });
    }
    next.held_bytes += rows.values().flatten().map(Bytes::len).sum::<usize>();
    next.rows.extend(rows);
}
