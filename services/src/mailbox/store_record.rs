//! Records which store a node last used. This distinguishes a lost store from a first start, even without
//! peers.

use std::{
    fmt,
    fs::{self, File},
    io::{self, Write as _},
    path::Path,
};

use parking_lot::Mutex;
use qmesh::NodeRef;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

use crate::mailbox::{Store, StoreError};

/// The record's file name in the node's data directory.
const FILE: &str = "mailboxes.json";
/// The version of the record.
const FORMAT: u32 = 1;
/// The location recorded for every shared store. The real address may change in a failover, and may contain a
/// password.
const DATABASE: &str = "the database";

/// The [identity of a store](Store::id). Serialized as a string, since JavaScript would round the number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StoreId(u64);

/// A store's identity and location.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoreRecord {
    format: u32,
    pub(super) id: StoreId,
    location: String,
}

/// A node's latest record. It survives service restarts, and is saved in the node's data directory if there
/// is one.
#[derive(Debug, Default)]
pub(super) struct LastStore(Mutex<Option<StoreRecord>>);

impl StoreId {
    /// Returns an arbitrary identity that differs from this one.
    pub(super) const fn other(self) -> Self {
        Self(!self.0)
    }
}

impl StoreRecord {
    /// Returns the record of an open store, or `None` if the store has no identity.
    pub(super) fn of(store: &dyn Store) -> Option<Self> {
        let location = if store.is_shared() { DATABASE.to_owned() } else { store.location() };
        Some(Self { format: FORMAT, id: StoreId(store.id()?), location })
    }
}

impl LastStore {
    /// Returns the identity of the store that the node last had at the location of `current`. Warns if the
    /// location has changed.
    pub(super) async fn earlier(
        &self,
        node: &NodeRef,
        current: &StoreRecord,
    ) -> Result<Option<StoreId>, StoreError> {
        let mut record = self.0.lock().clone();
        if record.is_none() {
            record = with_record_file(node, read).await?.flatten();
        }
        let before = match &record {
            Some(StoreRecord { id, location, .. }) => {
                (*location != current.location && *id != current.id).then_some(&**location)
            }
            // Earlier versions kept no record, so look for their store file instead.
            None if current.location == DATABASE => {
                let has_file =
                    with_record_file(node, |record| record.with_extension("db").try_exists()).await?;
                (has_file == Some(true)).then_some("")
            }
            None => None,
        };
        if let Some(before) = before {
            let before = if before.is_empty() { "mailboxes.db in the node's data directory" } else { before };
            tracing::warn!(
                target: "qmesh::mailbox", before,
                "the node has a different store than before; messages and settings stay in the earlier one, unless \
                 `qmesh mailbox export` and `import` move them"
            );
        }
        Ok(record.filter(|record| record.location == current.location).map(|record| record.id))
    }

    pub(super) async fn set(&self, node: &NodeRef, record: StoreRecord) -> Result<(), StoreError> {
        *self.0.lock() = Some(record.clone());
        with_record_file(node, move |path| write(path, &record)).await.map(drop)
    }
}

/// Runs an operation on the record's file, if the node has a data directory.
async fn with_record_file<T: Send + 'static>(
    node: &NodeRef,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<Option<T>, StoreError> {
    let Some(path) = node.folder().map(|folder| folder.join(FILE)) else { return Ok(None) };
    let work = move || work(&path).map_err(|why| StoreError::new(format!("{}: {why}", path.display())));
    tokio::task::spawn_blocking(work).await.map_err(StoreError::new)?.map(Some)
}

fn read(path: &Path) -> io::Result<Option<StoreRecord>> {
    let text = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text?,
    };
    let advice = "delete it to trust the store that the node has now";
    match serde_json::from_slice::<StoreRecord>(&text) {
        Ok(record) if record.format == FORMAT => Ok(Some(record)),
        Ok(_) => Err(io::Error::other(format!("the file was written by a later version; {advice}"))),
        Err(why) => Err(io::Error::other(format!("{why}; {advice}"))),
    }
}

fn write(path: &Path, record: &StoreRecord) -> io::Result<()> {
    if read(path)?.as_ref() == Some(record) {
        return Ok(());
    }
    let temp_path = path.with_extension("new");
    let mut file = File::create(&temp_path)?;
    file.write_all(&serde_json::to_vec(record)?)?;
    file.sync_all()?;
    fs::rename(temp_path, path)
}

// === impl StoreId ===

impl fmt::Display for StoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl Serialize for StoreId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.to_string())
    }
}

impl<'de> Deserialize<'de> for StoreId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        u64::from_str_radix(&String::deserialize(deserializer)?, 16).map(Self).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_format_1_record_opens_and_other_content_gets_an_actionable_error() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(FILE);
        assert_eq!(read(&path).unwrap(), None);
        fs::write(&path, r#"{"format":1,"id":"00000000000000ff","location":"mail.db"}"#).unwrap();
        let record = StoreRecord { format: 1, id: StoreId(255), location: "mail.db".to_owned() };
        assert_eq!(read(&path).unwrap(), Some(record));
        for wrong in ["", r#"{"format":2,"id":"ff","location":""}"#, r#"{"format":1,"id":"x","location":""}"#]
        {
            fs::write(&path, wrong).unwrap();
            assert!(read(&path).unwrap_err().to_string().contains("delete it"), "{wrong}");
        }
    }
}
