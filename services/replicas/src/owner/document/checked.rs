//! A yrs document that accepts any bytes as an update. Pure.

use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use yrs::{
    ClientID, Doc, OffsetKind, Options, ReadTxn as _, StateVector, Transact as _,
    updates::{decoder::Decode as _, encoder::Encode as _},
};

use super::{structure::Structure, update};
use crate::{error::Error, limits::UPDATE_BYTES_MAX};

/// Maximum size of an update after yrs has encoded it, which must fit into one row and one stream item.
const CHANGE_BYTES_MAX: usize = UPDATE_BYTES_MAX + (512 << 10);

pub(crate) struct CheckedDoc {
    doc: Doc,
    structure: Structure,
    /// The estimated memory. Deletions do not reduce it.
    pub(super) weight: usize,
}

pub(crate) struct Applied {
    /// The effect as yrs encodes it, if there was one.
    pub(crate) change: Option<Bytes>,
    /// Whether the document had all that the update depends on.
    pub(crate) is_complete: bool,
}

pub(crate) enum Rejection {
    /// Nothing has changed.
    Clean(Error),
    /// yrs failed, possibly halfway. The document must not be used again.
    Damaging(String),
}

/// Creates a document that counts positions as Yjs does, and makes no changes of its own.
pub(crate) fn new_doc(client: u32) -> Doc {
    let options = Options::with_client_id(ClientID::new(client.into()));
    Doc::with_options(Options { offset_kind: OffsetKind::Utf16, cleanup_formatting: false, ..options })
}

impl CheckedDoc {
    pub(crate) fn new() -> Self {
        Self { doc: new_doc(0), structure: Structure::default(), weight: 0 }
    }

    /// Builds a document from its own snapshot and changes.
    pub(crate) fn load<'a>(updates: impl IntoIterator<Item = &'a [u8]>) -> Result<Self, String> {
        let mut loaded = Self::new();
        for update in updates {
            match loaded.apply(update, usize::MAX, usize::MAX) {
                Ok(applied) if applied.is_complete => {}
                Ok(_) => return Err("an update depends on one that is missing".to_owned()),
                Err(Rejection::Clean(error)) => return Err(error.to_string()),
                Err(Rejection::Damaging(why)) => return Err(why),
            }
        }
        Ok(loaded)
    }

    /// Applies an update of at most `weight_max`. If it exceeds `room`, it may only delete.
    pub(crate) fn apply(
        &mut self,
        bytes: &[u8],
        weight_max: usize,
        room: usize,
    ) -> Result<Applied, Rejection> {
        let parsed = update::parse(bytes, weight_max).map_err(Rejection::Clean)?;
        let full = (parsed.weight > room)
            .then(|| Error::Limit("the document is full; delete content, or split it".to_owned()));
        let is_stored = weight_max == usize::MAX;
        let admitted = self.structure.admit(&parsed, full, is_stored).map_err(Rejection::Clean)?;
        let change = self.integrate(&admitted.update).map_err(Rejection::Damaging)?;
        if let Some(change) = &change {
            // What cannot be parsed could not be loaded again.
            let parsed =
                update::parse(change, usize::MAX).map_err(|why| Rejection::Damaging(why.to_string()))?;
            if !is_stored && change.len() > CHANGE_BYTES_MAX {
                return Err(Rejection::Damaging("it is too large as yrs encodes it".to_owned()));
            }
            self.weight += parsed.weight;
        }
        Ok(Applied { change, is_complete: admitted.is_complete })
    }

    fn integrate(&self, update: &[u8]) -> Result<Option<Bytes>, String> {
        let mut transaction = self.doc.transact_mut();
        let applied = catch_unwind(AssertUnwindSafe(|| {
            let update = yrs::Update::decode_v1(update).map_err(|why| why.to_string())?;
            transaction.apply_update(update).map_err(|why| why.to_string())?;
            if transaction.has_missing_updates() {
                return Err("yrs cannot apply it".to_owned());
            }
            let has_effect = !transaction.insert_set().is_empty() || !transaction.delete_set().is_empty();
            Ok(has_effect.then(|| transaction.encode_update_v1().into()))
        }));
        // Dropping commits. A panic in that while the first one unwinds would abort the process.
        let committed = catch_unwind(AssertUnwindSafe(|| drop(transaction)));
        committed.and(applied).unwrap_or_else(|_panic| Err("yrs panicked".to_owned()))
    }

    pub(crate) fn snapshot(&self) -> Bytes {
        self.doc.transact().encode_diff_v1(&StateVector::default()).into()
    }

    /// Returns the document's state vector, and an update with all that another state vector lacks.
    pub(crate) fn difference(&self, state_vector: &[u8]) -> Result<[Bytes; 2], Error> {
        let (theirs, transaction) = (update::parse_state_vector(state_vector)?, self.doc.transact());
        Ok([transaction.state_vector().encode_v1().into(), transaction.encode_diff_v1(&theirs).into()])
    }
}
