//! The owner of a document: a durable entity whose rows are a snapshot in pieces, and the log of later updates.

pub(crate) mod checked;
pub(crate) mod content;
mod cost;
mod json;
pub(crate) mod rejections;
pub(crate) mod steps;
mod structure;
pub(crate) mod tombstone;
mod update;

use std::{ops::Range, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use qmesh::{Context, Describe, Reason, Receiver, Server, durable::Store};
use serde::{Deserialize, Serialize};
use tokio::{
    task::{spawn_blocking, yield_now},
    time::timeout,
};

use self::{
    checked::{Applied, Change, CheckedDoc, Rejection},
    cost::{Cost, INLINE_BYTES_MAX, timed},
    rejections::{NodeRejections, Rejections},
    tombstone::Tombstone,
};
use super::{LOADED, OWNER_IDLE_TIMEOUT, Owner, Settings};
use crate::{
    access::Right,
    census::Kind,
    error::Error,
    limits::{self, PIECE_BYTES, WHOLE_UPDATE_BYTES_MAX},
    protocol::{
        Blob, Checked, DocumentOwner, DocumentOwnerContract, DocumentOwnerServer, Form, Item, OPENED_AT,
        Removal,
    },
};

/// Maximum estimated memory of a document: about 8 MiB of plain text, or 400,000 separate edits. Beyond it,
/// updates may only delete.
const DOCUMENT_WEIGHT_MAX: usize = 128 << 20;
/// A log is compacted when it outweighs both the snapshot and this: about 2,000 keystrokes.
const LOG_WEIGHT_MIN: usize = 1 << 20;
/// Each block of an update may scan the whole document, so [`INLINE_BYTES_MAX`] shrinks for a document beyond this weight.
const INLINE_WEIGHT: usize = 8 << 20;
/// Timeout for each piece of an upload, during which the document's other calls wait.
const UPLOAD_STALL_MAX: Duration = Duration::from_secs(5);
const TOMBSTONE_ID: &str = "tombstone";

#[derive(Default, Serialize, Deserialize, Describe)]
pub(crate) struct DocumentState {
    /// The number of the snapshot's rows.
    pieces: usize,
    /// The revision that the snapshot includes. Each later one has a row.
    compacted: u64,
    pub(crate) revision: u64,
    /// The estimated memory, which is reserved before the rows are loaded.
    pub(crate) bytes: usize,
    #[serde(skip)]
    open: Option<Open>,
}

struct Open {
    owner: Owner,
    /// Shared only with blocking threads. `None` after yrs has failed.
    doc: Arc<Mutex<Option<CheckedDoc>>>,
    tombstone: Arc<Tombstone>,
    rejections: Rejections,
    weight: usize,
    /// The weight after the last compaction, or attempt at one.
    compacted_weight: usize,
    cost: Cost,
}

pub(crate) fn server(store: impl Store, settings: Settings) -> Server<DocumentOwnerContract, DocumentState> {
    let server = DocumentOwnerServer::per_key(|_| DocumentState::default()).idle_timeout(OWNER_IDLE_TIMEOUT);
    server.durable(store).dependency(settings).started(DocumentState::load).deleted_by(DocumentState::delete)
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
        .map_err(|why| Error::Unknown(format!("outcome unknown: the document's thread has failed: {why}")))
}

fn reloading() -> Error {
    Error::Unavailable("the document is being loaded again".to_owned())
}

impl DocumentState {
    async fn load(&mut self, cx: &Context) -> Result<(), Error> {
        let owner = Owner::new(cx, Kind::Document, cx.key(), self.revision)?;
        owner.tracked.resize(0, self.bytes);
        let unreadable = |why: &str| {
            tracing::warn!(target: "qmesh::replicas", name = cx.key(), why, "a stored document is unreadable");
            Error::Invalid("the stored document is unreadable; its owner's log has the cause".to_owned())
        };
        let rows = cx.rows().await?;
        let row = |id: String| rows.get(&id).cloned().ok_or_else(|| unreadable(&format!("{id} is missing")));
        let snapshot = (0..self.pieces).map(|it| row(piece_id(it))).collect::<Result<Vec<_>, _>>()?.concat();
        let log = self.logged().map(|it| row(update_id(it))).collect::<Result<Vec<_>, _>>()?;
        let tombstone = rows.get(TOMBSTONE_ID).map(|row| Tombstone::decode(row)).transpose();
        let tombstone = Arc::new(tombstone.map_err(|why| unreadable(&why.to_string()))?.unwrap_or_default());
        let loading = blocking(move || {
            let (compacted, snapshot) =
                timed(|| CheckedDoc::load((!snapshot.is_empty()).then_some(&snapshot[..])));
            let (weight, compacted) = compacted.map(|it| (it.weight, it))?;
            let (doc, log) = timed(|| compacted.replay(log.iter().map(|update| &update[..])));
            Ok((weight, doc?, Cost { snapshot, log, ..Cost::default() }))
        });
        let (compacted_weight, doc, cost) = loading.await?.map_err(|why: String| unreadable(&why))?;
        owner.tracked.resize(self.logged().count(), doc.weight);
        let of_node = cx.node_ref().extension(NodeRejections::default);
        self.open = Some(Open {
            rejections: Rejections { of_node, name: Arc::clone(&owner.name) },
            owner,
            tombstone,
            weight: doc.weight,
            doc: Arc::new(Some(doc).into()),
            compacted_weight,
            cost,
        });
        Ok(())
    }
}

impl DocumentState {
    /// The revisions in the log.
    const fn logged(&self) -> Range<u64> {
        self.compacted + 1..self.revision + 1
    }

    /// Whether it was edited since its last deletion, or at all.
    pub(crate) const fn exists(&self) -> bool {
        self.pieces > 0 || self.revision > self.compacted
    }

    /// Replaces the rows with a tombstone. Unreadable ones do not prevent it, because a deletion is their remedy.
    async fn delete(&mut self, cx: &Context) -> Result<(), Error> {
        let mut rows = match cx.rows().await {
            Err(why) if why.reason() == Reason::Incompatible => {
                tracing::warn!(target: "qmesh::replicas", name = cx.key(), %why, "a deleted document leaves no tombstone");
                cx.delete_entity();
                return Ok(());
            }
            rows => rows?,
        };
        let (ids, pieces, revision) = (Vec::from_iter(rows.keys().cloned()), self.pieces, self.revision + 1);
        let tombstone = blocking(move || {
            let mut tombstone =
                rows.remove(TOMBSTONE_ID).and_then(|row| Tombstone::decode(&row).ok()).unwrap_or_default();
            let snapshot = Vec::from_iter((0..pieces).filter_map(|it| rows.remove(&piece_id(it)))).concat();
            let updates = rows.values().map(|row| &row[..]).chain([&snapshot[..]]);
            let updates = updates.filter_map(|it| update::parse(it, usize::MAX).ok());
            tombstone.add(revision, updates.flat_map(|update| update.blocks.into_keys()));
            tombstone.encode()
        });
        let tombstone = tombstone.await?;
        ids.iter().for_each(|id| cx.delete_row(id));
        cx.put_row(TOMBSTONE_ID, &tombstone);
        (self.pieces, self.compacted, self.revision, self.bytes) = (0, revision, revision, 0);
        Ok(())
    }

    /// Checks the caller's right, and that no deletion has shut it out.
    fn admit(&self, cx: &Context, needed: Right) -> Result<&Open, Error> {
        let open = self.open.as_ref().expect(LOADED);
        open.owner.require(cx, needed)?;
        let opened_at = cx.metadata().get(OPENED_AT).and_then(|it| it.parse::<u64>().ok());
        opened_at.is_none_or(|it| it >= open.tombstone.revision).then_some(open).ok_or_else(Error::deleted)
    }

    async fn apply(&mut self, cx: &Context, update: Bytes) -> Result<bool, Error> {
        let open = self.open.as_mut().expect(LOADED);
        let Applied { change, is_complete, attempt } = open.apply(cx, update).await?;
        let bytes = match change {
            Change::None => return Ok(is_complete),
            Change::Update(bytes) if bytes.len() <= WHOLE_UPDATE_BYTES_MAX => bytes,
            Change::Update(_) | Change::Rebuilt => {
                // Only a snapshot can store it.
                let rejections = open.rejections.clone();
                self.compact(cx, self.revision + 1).await.inspect_err(|error| {
                    rejections.add_if_slow(attempt, error);
                    cx.discard_entity();
                })?;
                self.open.as_mut().expect(LOADED).owner.publish_gap();
                return Ok(is_complete);
            }
        };
        (self.revision, self.bytes) = (self.revision + 1, open.weight);
        open.cost.log_last_update();
        cx.put_row(&update_id(self.revision), &bytes);
        open.owner.publish(Item::Update { bytes, revision: self.revision });
        open.owner.tracked.resize(usize::try_from(self.revision - self.compacted).unwrap_or(0), open.weight);
        let is_full = (open.compacted_weight..open.weight).contains(&DOCUMENT_WEIGHT_MAX);
        if (is_full
            || open.cost.is_log_slow()
            || open.weight.saturating_sub(open.compacted_weight) > open.compacted_weight.max(LOG_WEIGHT_MIN))
            && let Err(why) = self.compact(cx, self.revision).await
        {
            tracing::warn!(target: "qmesh::replicas", name = cx.key(), %why, "a document's log cannot be compacted");
        }
        Ok(is_complete)
    }

    /// Replaces the log with a snapshot that has `revision`, after checking that the snapshot loads.
    async fn compact(&mut self, cx: &Context, revision: u64) -> Result<(), Error> {
        let (logged, open) = (self.logged(), self.open.as_mut().expect(LOADED));
        let shared = Arc::clone(&open.doc);
        (open.compacted_weight, open.cost.log, open.cost.allowed) =
            (open.weight, Duration::ZERO, Duration::ZERO);
        let compact = move || {
            let mut doc = shared.lock();
            let (snapshot, compacted) = doc.as_ref().ok_or_else(reloading)?.compacted()?;
            Ok::<_, Error>((snapshot, doc.insert(compacted).weight))
        };
        let (compacted, time) = blocking(|| timed(compact)).await?;
        open.cost.snapshot = time;
        let (snapshot, weight) = compacted?;
        (0..self.pieces).for_each(|number| cx.delete_row(&piece_id(number)));
        logged.for_each(|revision| cx.delete_row(&update_id(revision)));
        let pieces = snapshot.chunks(PIECE_BYTES);
        (self.pieces, self.compacted, self.revision) = (pieces.len(), revision, revision);
        (self.bytes, open.weight, open.compacted_weight) = (weight, weight, weight);
        pieces.enumerate().for_each(|(number, piece)| cx.put_row(&piece_id(number), piece));
        open.owner.tracked.resize(0, weight);
        Ok(())
    }
}

impl Open {
    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&CheckedDoc) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let shared = Arc::clone(&self.doc);
        let read = move || read(shared.lock().as_ref().ok_or_else(reloading)?);
        if self.weight <= LOG_WEIGHT_MIN { read() } else { blocking(read).await? }
    }

    async fn apply(&mut self, cx: &Context, update: Bytes) -> Result<Applied, Error> {
        let (shared, tombstone) = (Arc::clone(&self.doc), Arc::clone(&self.tombstone));
        // An update of a nearly full document is tried on a copy.
        let is_small = update.len() * self.weight.div_ceil(INLINE_WEIGHT).max(1) <= INLINE_BYTES_MAX
            && self.weight + LOG_WEIGHT_MIN < DOCUMENT_WEIGHT_MAX
            && !self.cost.was_update_slow();
        let (no_memory, rejections) = (self.owner.check_memory(0).err(), self.rejections.clone());
        let apply = move || {
            let mut slot = shared.lock();
            let Some(mut doc) = slot.take() else { return Err(Rejection::Clean(reloading())) };
            let (applied, time) =
                timed(|| doc.apply(&update, &tombstone, &rejections, DOCUMENT_WEIGHT_MAX, no_memory));
            let applied = applied.map(|applied| (applied, doc.weight, time));
            *slot = (!matches!(applied, Err(Rejection::Damaging(_)))).then_some(doc);
            applied
        };
        let applied = if is_small { Ok(apply()) } else { blocking(apply).await };
        match applied.unwrap_or_else(|error| Err(Rejection::Damaging(steps::unapplied(error)))) {
            Ok((applied, weight, time)) => {
                (self.weight, self.cost.last_update) = (weight, time);
                Ok(applied)
            }
            Err(Rejection::Clean(error)) => Err(error),
            Err(Rejection::Damaging(why)) => {
                tracing::warn!(target: "qmesh::replicas", name = cx.key(), %why, "reloading a document after an update");
                cx.discard_entity();
                Err(why)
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
        let open = self.admit(cx, Right::Read)?;
        let tombstone = Arc::clone(&open.tombstone);
        let [own, update] = open.read(move |doc| doc.difference(&state_vector.0, &tombstone)).await?;
        Ok(Receiver::of(Vec::from_iter([Blob(own)].into_iter().chain(Blob::pieces(&update)))))
    }

    async fn update(&mut self, cx: &Context, updates: Vec<Blob>) -> Result<Vec<bool>, Error> {
        self.admit(cx, Right::Write)?;
        let mut results = Vec::new();
        for Blob(update) in updates {
            if !results.is_empty() {
                yield_now().await;
            }
            results.push(self.apply(cx, update).await?);
        }
        Ok(results)
    }

    async fn upload(&mut self, cx: &Context, mut pieces: Receiver<Blob>) -> Result<bool, Error> {
        self.admit(cx, Right::Write)?;
        let (mut update, stalled) =
            (Vec::new(), |_late| Error::Unavailable("the upload has stalled".to_owned()));
        while let Some(Blob(piece)) = timeout(UPLOAD_STALL_MAX, pieces.recv()).await.map_err(stalled)?? {
            update.extend_from_slice(&piece);
            limits::check_update(&update)?;
        }
        self.apply(cx, update.into()).await
    }

    async fn read(&mut self, cx: &Context, form: Form) -> Result<Receiver<Blob>, Error> {
        let open = self.admit(cx, Right::Read)?;
        let content = match form {
            _ if !self.exists() => Bytes::new(),
            Form::Json => open.read(CheckedDoc::json).await?,
            Form::Update => open.read(CheckedDoc::snapshot).await?,
        };
        Ok(Receiver::of(Blob::pieces(&content)))
    }

    async fn remove(&mut self, cx: &Context, part: Removal) -> Result<bool, Error> {
        let (tombstone, exists) = (Arc::clone(&self.admit(cx, Right::Write)?.tombstone), self.exists());
        match part {
            Removal::Content => self.delete(cx).await?,
            Removal::Tombstone if tombstone.revision == 0 => return Ok(false),
            // Connections from before the deletion may not have noticed it yet, and would restore the content.
            Removal::Tombstone if tombstone.has_clients() => {
                cx.put_row(TOMBSTONE_ID, &tombstone.without_clients().encode());
            }
            Removal::Tombstone if exists => cx.delete_row(TOMBSTONE_ID),
            Removal::Tombstone => cx.delete_entity(),
        }
        // This also ends the subscriptions, so that each client syncs again.
        cx.discard_entity();
        Ok(exists || matches!(part, Removal::Tombstone))
    }
}
