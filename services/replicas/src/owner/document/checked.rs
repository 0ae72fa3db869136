//! A yrs document that accepts any bytes as an update.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use bytes::Bytes;
use yrs::{
    ClientID, Doc, OffsetKind, Options, ReadTxn as _, StateVector, Transact as _,
    updates::encoder::Encode as _,
};

use super::{
    content,
    cost::{Budget, INLINE_BYTES_MAX},
    json,
    rejections::{Attempt, Rejections},
    steps::{self, too_slow, unapplied},
    structure::{Admitted, Structure},
    tombstone::Tombstone,
    update::{self, Update},
};
use crate::{error::Error, limits::PIECE_BYTES};

/// The budget for the conflicts of an update. Its caller waits no longer.
const CONFLICT_TIME_MAX: Duration = Duration::from_secs(10);
/// The same for an update that is larger than a piece, and for a new snapshot.
const LARGE_CONFLICT_TIME_MAX: Duration = Duration::from_secs(60);
/// The least time for which an update is tried in place, before the document is rebuilt with it.
const REBUILD_TIME_MIN: Duration = Duration::from_millis(100);
/// The time of a rebuild for each MiB of weight.
const REBUILD_TIME_PER_MIB: Duration = Duration::from_millis(10);
const MISSING: &str = "an update depends on one that is missing";

pub(crate) struct CheckedDoc {
    /// Its values are [sealed](content).
    doc: Doc,
    structure: Structure,
    /// The estimated memory. Deletions do not reduce it.
    pub(super) weight: usize,
    /// The budget that the snapshot and the later updates have needed.
    conflict_time: Duration,
}

pub(crate) struct Applied {
    pub(crate) change: Change,
    /// Whether the document had all that the update depends on.
    pub(crate) is_complete: bool,
    pub(super) attempt: Option<Attempt>,
}

/// The effect of an update.
pub(crate) enum Change {
    None,
    Update(Bytes),
    /// It has to be stored as a snapshot, since its replay would be slow.
    Rebuilt,
}

#[derive(Clone, Copy)]
enum IfSlow {
    /// Applies the document's items and the update's together, in the best order.
    Rebuild {
        limit: Duration,
    },
    Reject,
}

/// How much of an update yrs has applied. The bytes are sealed.
enum Integrated {
    Nothing,
    All {
        change: Vec<u8>,
    },
    /// Only the snapshot has the document's content now. A rebuild has to add the rest within the limit.
    Part {
        snapshot: Vec<u8>,
        rest: Vec<u8>,
        limit: Duration,
    },
}

pub(crate) enum Rejection {
    /// Nothing has changed.
    Clean(Error),
    /// The update has stopped halfway. The document must not be used again.
    Damaging(Error),
}

impl Rejection {
    fn into_error(self) -> Error {
        let (Self::Clean(error) | Self::Damaging(error)) = self;
        error
    }
}

impl From<Error> for Rejection {
    fn from(error: Error) -> Self {
        Self::Clean(error)
    }
}

/// Creates a document that counts positions as Yjs does, and makes no changes of its own.
pub(crate) fn new_doc(client: u32) -> Doc {
    let options = Options::with_client_id(ClientID::new(client.into()));
    Doc::with_options(Options { offset_kind: OffsetKind::Utf16, cleanup_formatting: false, ..options })
}

impl CheckedDoc {
    pub(crate) fn new() -> Self {
        Self { doc: new_doc(0), structure: Structure::default(), weight: 0, conflict_time: Duration::ZERO }
    }

    /// Builds a document from its own snapshot and changes.
    pub(crate) fn load<'a>(updates: impl IntoIterator<Item = &'a [u8]>) -> Result<Self, String> {
        Self::new().replay(updates)
    }

    /// Adds stored changes.
    pub(crate) fn replay<'a>(mut self, updates: impl IntoIterator<Item = &'a [u8]>) -> Result<Self, String> {
        for update in updates {
            let update = update::parse(update, usize::MAX).map_err(|why| why.to_string())?;
            let applied = self.merge(&update, true, Budget::unlimited(), IfSlow::Reject);
            if !applied.map_err(|it| it.into_error().to_string())?.is_complete {
                return Err(MISSING.to_owned());
            }
        }
        Ok(self)
    }

    /// Applies an update. If the document would then outweigh `weight_max`, the update may only delete. With
    /// `no_memory`, it may only delete in any case.
    pub(crate) fn apply(
        &mut self,
        bytes: &[u8],
        tombstone: &Tombstone,
        rejections: &Rejections,
        weight_max: usize,
        no_memory: Option<Error>,
    ) -> Result<Applied, Rejection> {
        let reduced;
        let mut parsed = update::parse(bytes, weight_max)?;
        tombstone.check(parsed.blocks.keys().chain(parsed.deletions.keys()).copied())?;
        if !parsed.deletions.is_empty() {
            reduced = content::without_deleted(&parsed)?;
            parsed = update::parse(&reduced, weight_max)?;
        }
        let limit = if bytes.len() > PIECE_BYTES { LARGE_CONFLICT_TIME_MAX } else { CONFLICT_TIME_MAX };
        let (clients, growth) = (self.structure.inserting(&parsed), self.structure.growth(&parsed));
        if rejections.is_retry(&clients, growth) {
            return Err(too_slow().into());
        }
        let attempt = clients.last().map(|&client| Attempt { client, growth });
        let remember = |error: &Error| rejections.add_if_slow(attempt, error);
        if growth > 0 {
            no_memory.map_or(Ok(()), Err)?;
            if self.weight + growth > weight_max
                && (growth > weight_max
                    || self.weight_with(&parsed, limit).inspect_err(remember)? > weight_max)
            {
                let advice = "undo the edit or delete content, and connect again";
                return Err(Error::Limit(format!("the document would be too large; {advice}")).into());
            }
        }
        // A small update may be on a thread of the runtime, and an empty document has the best order already.
        let (time, if_slow) = if bytes.len() <= INLINE_BYTES_MAX || self.weight == 0 {
            (limit, IfSlow::Reject)
        } else {
            (self.rebuild_time(), IfSlow::Rebuild { limit })
        };
        self.merge(&parsed, false, Budget::new(time), if_slow)
            .map(|it| Applied { attempt, ..it })
            .inspect_err(|(Rejection::Clean(error) | Rejection::Damaging(error))| remember(error))
    }

    /// An estimate of the time that a rebuild takes.
    fn rebuild_time(&self) -> Duration {
        let mib = u32::try_from(self.weight >> 20).unwrap_or(u32::MAX);
        (REBUILD_TIME_MIN + REBUILD_TIME_PER_MIB * mib + self.conflict_time).min(CONFLICT_TIME_MAX)
    }

    /// Builds a document from a new snapshot. That has another order than the updates had, and so another cost.
    fn build(snapshot: &Update<'_>, limit: Duration) -> Result<Self, Error> {
        let mut copy = Self::new();
        let applied = copy.merge(snapshot, true, Budget::new(limit), IfSlow::Reject);
        applied.map_err(Rejection::into_error)?.is_complete.then_some(copy).ok_or_else(|| unapplied(MISSING))
    }

    /// Returns a snapshot, and the document that it loads as.
    pub(crate) fn compacted(&self) -> Result<(Bytes, Self), Error> {
        let snapshot = self.snapshot()?;
        let copy = Self::build(&update::parse(&snapshot, usize::MAX)?, LARGE_CONFLICT_TIME_MAX)?;
        Ok((snapshot, copy))
    }

    /// The weight of a copy after an update and a compaction, which frees deleted content.
    fn weight_with(&self, update: &Update<'_>, limit: Duration) -> Result<usize, Error> {
        let (_, mut copy) = self.compacted()?;
        let budget = Budget::new(copy.rebuild_time());
        copy.merge(update, false, budget, IfSlow::Rebuild { limit }).map_err(Rejection::into_error)?;
        Ok(update::parse(&copy.snapshot()?, usize::MAX)?.weight)
    }

    fn merge(
        &mut self,
        update: &Update<'_>,
        is_stored: bool,
        mut budget: Budget,
        if_slow: IfSlow,
    ) -> Result<Applied, Rejection> {
        let admitted = self.structure.admit(update, is_stored)?;
        let change = self.merge_admitted(&admitted, &mut budget, if_slow).map_err(Rejection::Damaging)?;
        Ok(Applied { change, is_complete: admitted.is_complete, attempt: None })
    }

    fn merge_admitted(
        &mut self,
        admitted: &Admitted,
        budget: &mut Budget,
        if_slow: IfSlow,
    ) -> Result<Change, Error> {
        match self.integrate(admitted, budget, if_slow)? {
            Integrated::Nothing => Ok(Change::None),
            Integrated::All { change } => {
                let change = content::unseal(&change)?;
                // What cannot be parsed could not be loaded again.
                self.weight += update::parse(&change, usize::MAX)?.weight;
                self.conflict_time += budget.peak;
                Ok(Change::Update(change.into()))
            }
            Integrated::Part { snapshot, rest, limit } => {
                let (snapshot, rest) = (content::unseal(&snapshot)?, content::unseal(&rest)?);
                let mut whole = update::parse(&snapshot, usize::MAX)?;
                whole.append(update::parse(&rest, usize::MAX)?)?;
                *self = Self::build(&whole, limit + self.conflict_time.min(CONFLICT_TIME_MAX))?;
                Ok(Change::Rebuilt)
            }
        }
    }

    fn integrate(
        &self,
        admitted: &Admitted,
        budget: &mut Budget,
        if_slow: IfSlow,
    ) -> Result<Integrated, Error> {
        let sealed = content::seal(&admitted.update)?;
        let (update, mut transaction) = (update::parse(&sealed, usize::MAX)?, self.doc.transact_mut());
        let applied = catch_unwind(AssertUnwindSafe(|| {
            match (steps::apply(&mut transaction, &update, &admitted.order, budget), if_slow) {
                (Err(Error::Limit(_)), IfSlow::Rebuild { limit }) => {
                    let snapshot = transaction.encode_diff_v1(&StateVector::default());
                    steps::delete_all(&mut transaction)?;
                    let rest = yrs::diff_updates_v1(&sealed, &transaction.state_vector().encode_v1());
                    Ok(Integrated::Part { snapshot, rest: rest.map_err(unapplied)?, limit })
                }
                (Err(error), _) => steps::delete_all(&mut transaction).and(Err(error)),
                _ if transaction.has_missing_updates() => Err(unapplied("yrs lacks a dependency")),
                _ if transaction.insert_set().is_empty() && transaction.delete_set().is_empty() => {
                    Ok(Integrated::Nothing)
                }
                _ => Ok(Integrated::All { change: transaction.encode_update_v1() }),
            }
        }));
        // Dropping commits. A panic in that while the first one unwinds would abort the process.
        let committed = catch_unwind(AssertUnwindSafe(|| drop(transaction)));
        committed.and(applied).unwrap_or_else(|_panic| Err(unapplied("yrs panicked")))
    }

    pub(crate) fn snapshot(&self) -> Result<Bytes, Error> {
        content::unseal(&self.doc.transact().encode_diff_v1(&StateVector::default())).map(Bytes::from)
    }

    pub(crate) fn json(&self) -> Result<Bytes, Error> {
        json::encode(&self.doc.transact()).map(Bytes::from)
    }

    /// Returns the document's state vector, and an update with all that another state vector lacks.
    pub(crate) fn difference(&self, state_vector: &[u8], tombstone: &Tombstone) -> Result<[Bytes; 2], Error> {
        let (theirs, transaction) = (update::parse_state_vector(state_vector)?, self.doc.transact());
        tombstone.check(theirs.iter().map(|(client, _)| client.get()))?;
        let update = content::unseal(&transaction.encode_diff_v1(&theirs))?;
        Ok([transaction.state_vector().encode_v1().into(), update.into()])
    }
}

#[cfg(test)]
mod tests;
