//! The calls with which a backup client reads and writes the mailboxes of one instance.
//!
//! Each call names its target node, because the CLI calls through a node that may forward the call. Records
//! are sent as one chunked JSON string, because a message may be larger than a stream item.

use std::{collections::BTreeMap, time::Duration};

use qmesh::{Context, Receiver};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::mailbox::{
    MailboxError, Member, Seq,
    backup::{Imported, record::Record},
};

/// An import whose name starts like this restores acknowledged messages even if their ids are remembered.
pub(super) const ROLLBACK: &str = "rollback-";
/// Maximum mailboxes that a call reads, and maximum records that it reads or writes.
pub(super) const PAGE_RECORDS_MAX: usize = 1024;
/// A page ends with the record that reaches this size.
pub(super) const PAGE_BYTES_MAX: usize = 2 << 20;
/// Maximum messages of a mailbox in [`Page::remaining`].
pub(super) const REMAINING_MAX: usize = 256;
/// Maximum size of a page as JSON, where escaping expands a byte to as many as six.
const PAGE_TEXT_BYTES_MAX: usize = 32 << 20;
const PIECE_BYTES: usize = 256 << 10;
/// Timeout for one page. After it, the page is requested again.
pub(super) const CALL_MAX: Duration = Duration::from_secs(60);
/// Time limit for reading or writing a page. After this time, the instance starts no further mailbox. The
/// limit is needed because each mailbox may first have to be loaded from a shared store.
pub(super) const PAGE_TIME: Duration = Duration::from_secs(1);

/// Reads and writes the mailboxes of one instance. Only operators may call it.
#[qmesh::service(name = "mailbox.Backup", advice = "use `qmesh mailbox export` and `import`")]
pub trait Backup {
    /// Returns the instance's view of mailbox ownership. With `after`, also lists the next mailbox names.
    async fn status(&self, cx: &Context, node: String, after: Option<String>)
    -> Result<Status, MailboxError>;

    /// Returns the instance's view of mailbox ownership, and as many of the requested records as fit in a
    /// page.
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

/// The status of an instance.
#[derive(Debug, Serialize, Deserialize)]
pub struct Status {
    pub(super) view: View,
    /// The number of stray rows: rows that this instance holds but another instance owns.
    pub(super) stray_rows: u64,
    /// The number of messages and dead letters that the instance has in memory.
    pub(super) messages: u64,
    /// The next page of mailbox names, sorted. Empty after the last page.
    pub(super) names: Vec<String>,
    /// The current time on the instance's clock.
    pub(super) unix_ms: u64,
    /// While this stays the same, each new message follows all others of its mailbox.
    pub(super) order_epoch: String,
}

/// An instance's view of mailbox ownership.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct View {
    /// The identity of the store, if all instances share one.
    pub(super) shared_store: Option<String>,
    /// The member list. Empty if the store is shared.
    pub(super) members: BTreeMap<String, Member>,
    /// The nodes among which the mailboxes are divided.
    pub(super) owners: Vec<String>,
}

/// A request for the next page of an export.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Wanted {
    pub(super) mailboxes: Vec<String>,
    /// The resume position in the first mailbox.
    pub(super) cursor: Option<Cursor>,
    /// For the mailboxes that the client has read before, what it has.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) copied: BTreeMap<String, Copied>,
}

/// What earlier passes have read of a mailbox.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Copied {
    /// Only later messages are read.
    pub(super) last: Seq,
    /// The [`outline`] of the latest list in [`Page::remaining`].
    pub(super) listed: Option<(usize, Option<Seq>)>,
}

/// Identifies a list of remaining messages, since such a list gains only at its end.
pub(super) fn outline(remaining: &[Seq]) -> (usize, Option<Seq>) {
    (remaining.len(), remaining.last().copied())
}

/// The part of a mailbox that an export has yet to read.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Cursor {
    pub(super) after: Seq,
    /// The mailbox's last message at the time the export reached the mailbox. The export stops there, or else
    /// senders could keep it from finishing.
    pub(super) until: Seq,
}

/// The reply to [`Wanted`].
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Page {
    pub(super) records: Vec<Record>,
    /// The number of mailboxes read completely.
    pub(super) finished: usize,
    /// The resume position in the next mailbox.
    pub(super) cursor: Option<Cursor>,
    /// For each [copied](Wanted::copied) mailbox that begins in this page, the first [`REMAINING_MAX`] of the
    /// copied messages that it still has. `None` if the client has that list already.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) remaining: BTreeMap<String, Option<Vec<Seq>>>,
}

/// The result of importing a page of records.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Written {
    /// The number of leading records that were processed.
    pub(super) done: usize,
    pub(super) counts: Imported,
    /// The error for the next record. If records remain and this is `None`, the call ran out of time.
    pub(super) error: Option<MailboxError>,
}

/// Serializes a value as JSON and splits it into chunks.
pub(super) fn split(value: &impl Serialize) -> Receiver<String> {
    let text = serde_json::to_string(value).expect("backup pages serialize as JSON");
    let mut start = 0;
    Receiver::of(std::iter::from_fn(move || {
        let piece = &text[start..text.floor_char_boundary(start + PIECE_BYTES)];
        start += piece.len();
        (!piece.is_empty()).then(|| piece.to_owned())
    }))
}

/// Reassembles a value from [`split`].
pub(super) async fn join<T: DeserializeOwned>(mut pieces: Receiver<String>) -> Result<T, MailboxError> {
    let mut text = String::new();
    while let Some(piece) = pieces.recv().await? {
        if text.len() + piece.len() > PAGE_TEXT_BYTES_MAX {
            return Err(MailboxError::Invalid(format!(
                "a page exceeds the limit of {PAGE_TEXT_BYTES_MAX} bytes"
            )));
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
