//! The checksums inside a mailbox row, specified in `docs/protocol/formats.md`.
//!
//! Each entry ends with its own checksum, and also contains the checksum of its body. Both are ordinary
//! fields, so they work in any store and during a handover, and an older version that shares a database
//! ignores them.

use bytes::Bytes;
use serde::{
    Deserialize, Serialize,
    de::{DeserializeOwned, IgnoredAny},
};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    encoding::{append, decode},
    mailbox::{Row, StoreError},
};

/// The MessagePack bytes that precede an entry's checksum: the field name `check` and the marker for a `u32`.
const CHECK_FIELD: &[u8] = b"\xa5check\xce";

/// The required fields of a message's entry, and those that say how to check its body. Rows of earlier versions
/// have no checksums, so only their shape can show damage.
#[derive(Deserialize)]
#[expect(dead_code, reason = "the required fields are only decoded")]
struct EntryShape {
    sender: String,
    id: String,
    at: u64,
    bytes: u64,
    ttl: u64,
    ends: u64,
    /// 0 in entries written by an earlier version.
    #[serde(default)]
    sum: u32,
    /// Whether the body is known to be damaged, and is kept as it is.
    #[serde(default)]
    damaged: bool,
    fate: Option<Fate>,
}

#[derive(Deserialize)]
#[expect(dead_code, reason = "the required fields are only decoded")]
struct BodyShape {
    unix_ms: u64,
    message: MessageShape,
}

#[derive(Deserialize)]
#[expect(dead_code, reason = "the required fields are only decoded")]
struct MessageShape {
    recipient: String,
    id: String,
    #[serde(default)]
    payload: Bytes,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Fate {
    Live,
    Stuck(IgnoredAny),
    Dead(IgnoredAny),
    /// The row has no body.
    Done,
}

/// The checksum of an entry or body. It is never 0.
#[must_use]
pub fn checksum(bytes: &[u8]) -> u32 {
    let [_, _, _, _, low @ ..] = xxh3_64(bytes).to_be_bytes();
    u32::from_be_bytes(low).max(1)
}

/// Encodes a struct as an entry, with its checksum.
pub fn seal(value: &impl Serialize) -> Bytes {
    let mut bytes = Vec::with_capacity(160);
    append_sealed(value, &mut bytes);
    bytes.into()
}

pub fn append_sealed(value: &impl Serialize, bytes: &mut Vec<u8>) {
    let start = bytes.len();
    append(value, bytes);
    // A map of up to 15 fields has its length in the first byte.
    assert!((0x80..0x8f).contains(&bytes[start]), "an entry is a struct of up to 14 fields");
    bytes[start] += 1;
    bytes.extend_from_slice(CHECK_FIELD);
    let check = checksum(&bytes[start..]);
    bytes.extend_from_slice(&check.to_be_bytes());
}

/// Decodes an entry and verifies its checksum. Entries written by an earlier version have none.
pub fn unseal<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, StoreError> {
    match bytes.split_last_chunk() {
        Some((checked, check))
            if checked.ends_with(CHECK_FIELD) && checksum(checked) != u32::from_be_bytes(*check) =>
        {
            Err(StoreError::new("its entry has a wrong checksum"))
        }
        _ => decode(bytes),
    }
}

/// Whether a row and its body pass their checks. The mailbox service rejects every row that does not. Rows
/// whose `at` is 0 are settings, or other records without a body.
#[must_use]
pub fn is_sound(row: &Row) -> bool {
    if row.seq.at == 0 {
        return unseal::<IgnoredAny>(&row.entry).is_ok();
    }
    match unseal(&row.entry) {
        Ok(EntryShape { fate: Some(Fate::Done), .. } | EntryShape { damaged: true, .. }) => true,
        Ok(EntryShape { sum: 0, .. }) => decode::<BodyShape>(&row.body).is_ok(),
        Ok(EntryShape { sum, .. }) => sum == checksum(&row.body),
        Err(_damaged) => false,
    }
}
