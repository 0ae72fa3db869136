//! The owner of a document: a durable entity whose rows are a snapshot in pieces, and the log of later updates.

pub(crate) mod checked;
mod structure;
mod update;

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;
use qmesh::{Context, Describe, Receiver, Server, durable::Store};
use serde::{Deserialize, Serialize};
use tokio::task::{spawn_blocking, yield_now};

use self::checked::{Applied, CheckedDoc, Rejection};
use super::{LOADED, Load, Loading, OWNER_IDLE_TIMEOUT, Owner, Settings};
use crate::{
    access::Right,
    census::Kind,
    error::Error,
    limits::{self, PIECE_BYTES},
    protocol::{Blob, Checked, DocumentOwner, DocumentOwnerContract, DocumentOwnerServer, Item},
};

/// Maximum estimated memory of a document: about 8 MiB of plain text, or 400,000 separate edits. Beyond it,
/// updates may only delete.
const DOCUMENT_WEIGHT_MAX: usize = 128 << 20;
/// A log is compacted when it outweighs both the snapshot and this: about 2,000 keystrokes.
const LOG_WEIGHT_MIN: usize = 1 << 20;
/// Updates of more bytes are applied on a blocking thread.
const INLINE_BYTES_MAX: usize = 1 << 10;
/// Each block of an update may scan the whole document, so that limit shrinks for a document beyond this weight.
const INLINE_WEIGHT: usize = 8 << 20;

#[derive(Default, Serialize, Deserialize, Describe)]
pub(crate) struct DocumentState {
    /// The number of the snapshot's rows.
    pieces: usize,
    /// The revision that the snapshot includes. Each later one has a row.
    compacted: u64,
    revision: u64,
    /// The estimated memory, which is reserved before the rows are loaded.
    bytes: usize,
    #[serde(skip)]
    open: Option<Open>,
}

struct Open {
    owner: Owner,
    /// Shared only with blocking threads. `None` after yrs has failed.
    doc: Arc<Mutex<Option<CheckedDoc>>>,
    weight: usize,
    /// The weight after the last compaction, or attempt at one.
    compacted_weight: usize,
}

pub(crate) fn server(store: impl Store, settings: Settings) -> Server<DocumentOwnerContract, DocumentState> {
    let server = DocumentOwnerServer::per_key(|_| DocumentState::default()).idle_timeout(OWNER_IDLE_TIMEOUT);
    server.durable(store).started(Loading(settings))
}

fn piece_id(number: usize) -> String {
    format!("snapshot/{number:04}")
}

fn update_id(revision: u64) -> String {
    format!("update/{revision:020}")
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
    spawn_blocking(work)
        .await
        .map_err(|why| Error::Unknown(format!("the document's thread has failed: {why}")))
}

fn reloading() -> Error {
    Error::Unavailable("the document is being loaded again".to_owned())
}

impl Load for DocumentState {
    async fn load(&mut self, cx: &Context, settings: Settings) -> Result<(), Error> {
        let owner = Owner::new(cx, settings, Kind::Document, cx.key(), self.revision)?;
        owner.tracked.resize(0, self.bytes);
        let unreadable = |why: &str| Error::Invalid(format!("the stored document is unreadable: {why}"));
        let rows = cx.rows().await?;
        let row = |id: String| rows.get(&id).cloned().ok_or_else(|| unreadable(&format!("{id} is missing")));
        let snapshot = (0..self.pieces).map(|it| row(piece_id(it))).collect::<Result<Vec<_>, _>>()?.concat();
        let log = self.logged().map(|it| row(update_id(it))).collect::<Result<Vec<_>, _>>()?;
        let compacted_weight = update::parse(&snapshot, usize::MAX).map_or(0, |parsed| parsed.weight);
        let doc = blocking(move || {
            let snapshot = (!snapshot.is_empty()).then_some(&snapshot[..]);
            CheckedDoc::load(snapshot.into_iter().chain(log.iter().map(|update| &update[..])))
        });
        let doc = doc.await?.map_err(|why| unreadable(&why))?;
        owner.tracked.resize(self.logged().count(), doc.weight);
        self.open =
            Some(Open { owner, weight: doc.weight, doc: Arc::new(Some(doc).into()), compacted_weight });
        Ok(())
    }
}

impl DocumentState {
    /// The revisions in the log.
    const fn logged(&self) -> Range<u64> {
        self.compacted + 1..self.revision + 1
    }

    async fn apply(&mut self, cx: &Context, update: Bytes) -> Result<bool, Error> {
        limits::check_update(&update)?;
        let mut applied = self.open.as_mut().expect(LOADED).apply(cx, update.clone()).await;
        let open = self.open.as_ref().expect(LOADED);
        // The log may have deletions, which make room.
        if matches!(applied, Err(Error::Limit(_))) && open.weight > open.compacted_weight {
            self.compact(cx).await?;
            applied = self.open.as_mut().expect(LOADED).apply(cx, update).await;
        }
        let (Applied { change, is_complete }, open) = (applied?, self.open.as_mut().expect(LOADED));
        let Some(bytes) = change else { return Ok(is_complete) };
        (self.revision, self.bytes) = (self.revision + 1, open.weight);
        cx.put_row(&update_id(self.revision), &bytes);
        open.owner.publish(Item::Update { bytes, revision: self.revision });
        open.owner.tracked.resize(usize::try_from(self.revision - self.compacted).unwrap_or(0), open.weight);
        if open.weight - open.compacted_weight > open.compacted_weight.max(LOG_WEIGHT_MIN) {
            self.compact(cx).await?;
        }
        Ok(is_complete)
    }

    /// Replaces the log with a snapshot, after checking that the snapshot loads.
    async fn compact(&mut self, cx: &Context) -> Result<(), Error> {
        let (logged, open) = (self.logged(), self.open.as_mut().expect(LOADED));
        let shared = Arc::clone(&open.doc);
        let compacted = blocking(move || {
            let mut doc = shared.lock();
            let snapshot = doc.as_ref().ok_or("yrs has failed")?.snapshot();
            let weight = doc.insert(CheckedDoc::load([&snapshot[..]])?).weight;
            Ok::<_, String>((snapshot, weight))
        });
        match compacted.await.unwrap_or_else(|error| Err(error.to_string())) {
            Ok((snapshot, weight)) => {
                (0..self.pieces).for_each(|number| cx.delete_row(&piece_id(number)));
                logged.for_each(|revision| cx.delete_row(&update_id(revision)));
                let pieces = snapshot.chunks(PIECE_BYTES);
                (self.pieces, self.compacted) = (pieces.len(), self.revision);
                (self.bytes, open.weight) = (weight, weight);
                pieces.enumerate().for_each(|(number, piece)| cx.put_row(&piece_id(number), piece));
                open.owner.tracked.resize(0, weight);
            }
            Err(why) => {
                tracing::warn!(target: "qmesh::replicas", name = cx.key(), why, "a document's log cannot be compacted");
            }
        }
        open.compacted_weight = open.weight;
        open.doc.lock().as_ref().map(drop).ok_or_else(reloading)
    }
}

impl Open {
    async fn apply(&mut self, cx: &Context, update: Bytes) -> Result<Applied, Error> {
        let shared = Arc::clone(&self.doc);
        let is_small = update.len() * self.weight.div_ceil(INLINE_WEIGHT).max(1) <= INLINE_BYTES_MAX;
        let no_memory = self.owner.check_memory(0).err();
        let room = if no_memory.is_some() { 0 } else { DOCUMENT_WEIGHT_MAX.saturating_sub(self.weight) };
        let apply = move || {
            let mut slot = shared.lock();
            let Some(mut doc) = slot.take() else { return Err(Rejection::Clean(reloading())) };
            let applied = doc.apply(&update, DOCUMENT_WEIGHT_MAX, room).map(|applied| (applied, doc.weight));
            *slot = (!matches!(applied, Err(Rejection::Damaging(_)))).then_some(doc);
            applied
        };
        let applied = if is_small { Ok(apply()) } else { blocking(apply).await };
        match applied.unwrap_or_else(|error| Err(Rejection::Damaging(error.to_string()))) {
            Ok((applied, weight)) => {
                self.weight = weight;
                Ok(applied)
            }
            Err(Rejection::Clean(error @ Error::Limit(_))) => Err(no_memory.unwrap_or(error)),
            Err(Rejection::Clean(error)) => Err(error),
            Err(Rejection::Damaging(why)) => {
                tracing::warn!(target: "qmesh::replicas", name = cx.key(), why, "reloading a document after an update");
                cx.discard_entity();
                Err(Error::Invalid(format!("the update cannot be applied: {why}")))
            }
        }
    }
}

impl DocumentOwner for DocumentState {
    async fn subscribe(&mut self, cx: &Context) -> Result<Receiver<Item>, Error> {
        self.open.as_mut().expect(LOADED).owner.subscribe(cx, std::iter::empty())
    }

    async fn check(&self, cx: &Context) -> Result<Checked, Error> {
        self.open.as_ref().expect(LOADED).owner.check(cx)
    }

    async fn sync(&mut self, cx: &Context, state_vector: Blob) -> Result<Receiver<Blob>, Error> {
        let open = self.open.as_ref().expect(LOADED);
        open.owner.require(cx, Right::Read)?;
        let shared = Arc::clone(&open.doc);
        let difference = move || shared.lock().as_ref().ok_or_else(reloading)?.difference(&state_vector.0);
        let [own, update] =
            if open.weight <= LOG_WEIGHT_MIN { difference() } else { blocking(difference).await? }?;
        let pieces = update.chunks(PIECE_BYTES).map(|piece| update.slice_ref(piece));
        Ok(Receiver::of(Vec::from_iter([own].into_iter().chain(pieces).map(Blob))))
    }

    async fn update(&mut self, cx: &Context, updates: Vec<Blob>) -> Result<Vec<bool>, Error> {
        self.open.as_ref().expect(LOADED).owner.require(cx, Right::Write)?;
        let mut results = Vec::new();
        for Blob(update) in updates {
            if !results.is_empty() {
                yield_now().await;
            }
            results.push(self.apply(cx, update).await?);
        }
        Ok(results)
    }
}
