//! The calls by which a client of backups reads and writes the mailboxes of one instance.
//!
//! Each call names the node that it is meant for, because a command line calls through a node, which may pass the
//! call on. Records travel as one JSON text in pieces: one message may be larger than an item of a stream.

use std::{collections::BTreeMap, time::Duration};

use qmesh::{Context, Receiver};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::mailbox::{
    MailboxError, Member, Seq,
    backup::{Imported, record::Record},
};

/// How many mailboxes a call reads, and how many records it reads or writes.
pub(super) const PAGE_RECORDS_MAX: usize = 1024;
/// A page ends with the record that reaches this size.
pub(super) const PAGE_BYTES_MAX: usize = 2 << 20;
/// The most bytes of a page as JSON, which takes up to six for one.
const PAGE_TEXT_BYTES_MAX: usize = 32 << 20;
const PIECE_BYTES: usize = 256 << 10;
/// Timeout for one page. After it, the page is requested again.
pub(super) const CALL_MAX: Duration = Duration::from_secs(60);
/// After this time, a page takes no further mailbox: each may have to be read from a shared store first.
pub(super) const PAGE_TIME: Duration = Duration::from_secs(1);

/// Reads and writes the mailboxes of one instance. Only operators may call it.
#[qmesh::service(name = "mailbox.Backup")]
pub trait Backup {
    /// Says how the instance shares the mailboxes. With `after`, it also lists the next names of mailboxes.
    async fn status(&self, cx: &Context, node: String, after: Option<String>)
    -> Result<Status, MailboxError>;

    /// Returns how the instance shares the mailboxes, and the records of some, as far as they fit into a page.
    async fn export(
        &self,
        cx: &Context,
        node: String,
        wanted: Wanted,
    ) -> Result<Receiver<String>, MailboxError>;

    /// Stores a page of records, except those that an import with the same `run` has stored.
    async fn import(
        &self,
        cx: &Context,
        node: String,
        run: String,
        records: Receiver<String>,
    ) -> Result<Written, MailboxError>;
}

/// What an instance says of itself.
#[derive(Debug, Serialize, Deserialize)]
pub struct Status {
    pub(super) view: View,
    /// How many rows it has that belong to other instances.
    pub(super) stray_rows: u64,
    /// How many messages and dead letters it has in memory.
    pub(super) messages: u64,
    /// The next names in order. Empty after the last one.
    pub(super) names: Vec<String>,
    /// The date by its clock.
    pub(super) unix_ms: u64,
}

/// How an instance shares the mailboxes with the others.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct View {
    /// The identity of the store, if all instances share one.
    pub(super) shared_store: Option<String>,
    /// Empty if the store is shared.
    pub(super) members: BTreeMap<String, Member>,
    /// The nodes among which the mailboxes are divided.
    pub(super) owners: Vec<String>,
}

/// What an export reads next.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Wanted {
    pub(super) mailboxes: Vec<String>,
    /// Where to go on in the first of them.
    pub(super) cursor: Option<Cursor>,
}

/// The part of a mailbox that an export has yet to read.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Cursor {
    pub(super) after: Seq,
    /// The last message when the export reached the mailbox. Without it, senders could keep an export from ending.
    pub(super) until: Seq,
}

/// The answer to [`Wanted`].
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Page {
    pub(super) records: Vec<Record>,
    /// How many of the mailboxes are read to their end.
    pub(super) finished: usize,
    /// Where to go on in the next one.
    pub(super) cursor: Option<Cursor>,
}

/// What an instance has made of a page of records.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Written {
    /// How many of the first records are done.
    pub(super) done: usize,
    pub(super) counts: Imported,
    /// Why the next one is not. Without an error, the time of the call was over.
    pub(super) error: Option<MailboxError>,
}

/// A value as JSON, in pieces.
pub(super) fn split(value: &impl Serialize) -> Receiver<String> {
    let text = serde_json::to_string(value).expect("texts and numbers have a form in JSON");
    let mut start = 0;
    Receiver::of(std::iter::from_fn(move || {
        let piece = &text[start..text.floor_char_boundary(start + PIECE_BYTES)];
        start += piece.len();
        (!piece.is_empty()).then(|| piece.to_owned())
    }))
}

/// The value that was [`split`].
pub(super) async fn join<T: DeserializeOwned>(mut pieces: Receiver<String>) -> Result<T, MailboxError> {
    let mut text = String::new();
    while let Some(piece) = pieces.recv().await? {
        if text.len() + piece.len() > PAGE_TEXT_BYTES_MAX {
            return Err(MailboxError::Invalid(format!("a page has at most {PAGE_TEXT_BYTES_MAX} bytes")));
        }
        text.push_str(&piece);
    }
    serde_json::from_str(&text).map_err(|why| {
        let column = why.column();
        MailboxError::Invalid(format!(
            "a page of records cannot be read (column {column}); use the same version of qmesh on both sides"
        ))
    })
}
