//! The record of the store that a service last used. It distinguishes a lost store from a first start.

use std::{fmt, fs, io::ErrorKind, path::Path, sync::LazyLock};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

use crate::durable::store::StoreError;

/// The version of the record.
const FORMAT: u32 = 1;
/// A record has one path, so a larger file is none.
const RECORD_BYTES_MAX: u64 = 8 << 10;
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// The identity of a store. Serialized as a string, since JavaScript would round the number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StoreId(pub u64);

/// A store's identity and location. Not a stable API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreRecord {
    pub(super) format: u32,
    /// Its identity.
    pub id: StoreId,
    /// Another store in the same location is a loss, and one in another location is a change of the setting.
    pub location: String,
    /// The hosts and the name of a database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) address: Option<String>,
    /// The latest generation that the node has given to the store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) generation: Option<u64>,
    /// The [boot](current_boot) of the host, from the node's first write until it stops in order.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) boot: Option<String>,
    /// Whether the store is a file that has no entities, so that the node may leave it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_empty: bool,
}

/// Identifies the host's run since its last boot. Empty if the system does not tell.
pub(super) fn current_boot() -> &'static str {
    static BOOT: LazyLock<String> = LazyLock::new(|| fs::read_to_string(BOOT_ID).unwrap_or_default());
    BOOT.trim()
}

// === impl StoreRecord ===

impl StoreRecord {
    /// The location of every database. Its real address may change in a failover, or by mistake.
    pub const DATABASE: &str = "the database";

    /// Creates a record in the latest format.
    #[must_use]
    pub const fn new(id: StoreId, location: String) -> Self {
        Self { format: FORMAT, id, location, address: None, generation: None, boot: None, is_empty: false }
    }

    /// Creates the record of a database. `address` may be empty if it is unknown.
    #[must_use]
    pub fn in_database(id: StoreId, address: &str) -> Self {
        Self {
            address: (!address.is_empty()).then(|| address.to_owned()),
            ..Self::new(id, Self::DATABASE.to_owned())
        }
    }

    /// Whether other nodes may share the store.
    #[must_use]
    pub fn is_database(&self) -> bool {
        self.location == Self::DATABASE
    }

    /// Whether both are databases, and the setting has changed between them.
    #[must_use]
    pub fn has_other_address_than(&self, other: &Self) -> bool {
        self.address.as_ref().zip(other.address.as_ref()).is_some_and(|(own, others)| own != others)
    }

    /// Whether the node was writing in an earlier boot. What it had not synced may then be lost, such as the position of
    /// its last write.
    pub(super) fn has_seen_host_crash(&self) -> bool {
        self.boot.as_deref().is_some_and(|boot| boot.is_empty() || boot != current_boot())
    }

    /// Notes whether the store has no entities. In a database, other nodes may add some at any time.
    pub(crate) fn with_emptiness(self, is_empty: bool) -> Self {
        Self { is_empty: is_empty && !self.is_database(), ..self }
    }

    /// Like [`new`](Self::new), but the location of a file in `folder` stays the same when that folder moves,
    /// and all URLs are one location.
    pub(super) fn in_folder(id: StoreId, location: &str, folder: Option<&Path>) -> Self {
        if location.contains("://") {
            return Self::in_database(id, location);
        }
        let inside = folder.and_then(|folder| Path::new(location).strip_prefix(folder).ok()?.to_str());
        Self::new(id, inside.unwrap_or(location).to_owned())
    }

    /// The sorted names of the records in a node's folder.
    pub(crate) fn files_in(folder: &Path) -> Vec<String> {
        let entries = fs::read_dir(folder).and_then(Iterator::collect).unwrap_or_else(|error| {
            tracing::warn!(target: "qmesh::store", %error, "{} cannot be listed", folder.display());
            Vec::new()
        });
        let is_record = |entry: &&fs::DirEntry| {
            entry.path().extension().is_some_and(|it| it == "json")
                && entry.metadata().is_ok_and(|it| it.len() <= RECORD_BYTES_MAX)
                && matches!(Self::read(&entry.path()), Ok(Some(_)))
        };
        let mut names =
            Vec::from_iter(entries.iter().filter(is_record).map(|it| it.file_name().display().to_string()));
        names.sort_unstable();
        names
    }

    pub(super) fn read(path: &Path) -> Result<Option<Self>, StoreError> {
        let why = match fs::read(path).map(|text| serde_json::from_slice::<Self>(&text)) {
            Ok(Ok(record)) if record.format == FORMAT => return Ok(Some(record)),
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(StoreError::new(format!("{}: {error}", path.display()))),
            Ok(Ok(_)) => "the file was written by a later version".to_owned(),
            Ok(Err(why)) => why.to_string(),
        };
        let path = path.display();
        Err(StoreError::new(format!("{path}: {why}; delete it to trust the store that the node has now")))
    }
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
        let path = folder.path().join("store.json");
        assert_eq!(StoreRecord::read(&path).unwrap(), None);
        fs::write(&path, r#"{"format":1,"id":"00000000000000ff","location":"mail.db"}"#).unwrap();
        let record = StoreRecord::new(StoreId(255), "mail.db".to_owned());
        assert_eq!(StoreRecord::read(&path).unwrap(), Some(record.clone()));
        fs::write(&path, r#"{"format":1,"id":"ff","location":"mail.db","generation":7,"is_empty":true}"#)
            .unwrap();
        let record = StoreRecord { generation: Some(7), is_empty: true, ..record };
        assert_eq!(StoreRecord::read(&path).unwrap(), Some(record));
        for wrong in ["", r#"{"format":2,"id":"ff","location":""}"#, r#"{"format":1,"id":"x","location":""}"#]
        {
            fs::write(&path, wrong).unwrap();
            assert!(StoreRecord::read(&path).unwrap_err().to_string().contains("delete it"), "{wrong}");
        }
    }
}
