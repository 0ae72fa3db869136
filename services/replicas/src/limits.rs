//! The limits of names, keys and values.

mod depth;

use std::sync::{Arc, LazyLock};

use serde::Serialize;

use self::depth::Depth;
use crate::error::Error;

/// Maximum length of the name of a map, presence or document.
const NAME_BYTES_MAX: usize = 200;
/// Maximum length of a key in a map or presence.
const KEY_BYTES_MAX: usize = 512;
/// Maximum nesting of a value, so that every protocol can carry it to every reader.
const VALUE_DEPTH_MAX: usize = 32;
/// Maximum size of a map's value, as JSON.
pub(crate) const VALUE_BYTES_MAX: usize = 256 << 10;
/// Maximum size of a member of a presence, as JSON.
pub(crate) const MEMBER_BYTES_MAX: usize = 16 << 10;
/// Maximum members of a presence.
pub(crate) const MEMBERS_MAX: usize = 10_000;
/// Maximum size of a document's update. It exceeds that of a document, because undo managers keep deleted content.
pub const UPDATE_BYTES_MAX: usize = 32 << 20;
/// Maximum size of an update in one message between nodes, or in one row. A larger one travels in pieces.
pub(crate) const WHOLE_UPDATE_BYTES_MAX: usize = 3 << 20;
/// The size of the pieces in which snapshots are sent and stored.
pub(crate) const PIECE_BYTES: usize = 512 << 10;

/// Lowers a limit to a quarter of the process's memory.
pub(crate) fn within_memory(bytes: u64) -> u64 {
    static MEMORY: LazyLock<Option<u64>> = LazyLock::new(qmesh_ingress::budget::memory_limit);
    MEMORY.map_or(bytes, |memory| bytes.min(memory / 4))
}

pub(crate) fn check_name(name: &str) -> Result<(), Error> {
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control) {
        return Ok(());
    }
    Err(Error::Invalid(format!("a name has 1 to {NAME_BYTES_MAX} bytes, and no control characters")))
}

pub(crate) fn check_key(key: &str) -> Result<(), Error> {
    let is_valid = (1..=KEY_BYTES_MAX).contains(&key.len());
    is_valid.then_some(()).ok_or_else(|| Error::Invalid(format!("a key has 1 to {KEY_BYTES_MAX} bytes")))
}

/// Checks that a value is JSON within the limits.
pub(crate) fn check_value(json: &str, bytes_max: usize) -> Result<(), Error> {
    if json.len() > bytes_max {
        return Err(Error::Limit(format!(
            "the value has {} bytes, and the limit is {bytes_max}",
            json.len()
        )));
    }
    let Depth(depth) =
        serde_json::from_str(json).map_err(|why| Error::Invalid(format!("the value is not valid: {why}")))?;
    if depth > VALUE_DEPTH_MAX {
        return Err(Error::Limit(format!("the value is nested deeper than {VALUE_DEPTH_MAX} levels")));
    }
    Ok(())
}

pub(crate) fn check_update(update: &[u8]) -> Result<(), Error> {
    let too_large = || format!("the update has {} bytes, and the limit is {UPDATE_BYTES_MAX}", update.len());
    (update.len() <= UPDATE_BYTES_MAX).then_some(()).ok_or_else(|| Error::Limit(too_large()))
}

pub(crate) fn to_json(value: &impl Serialize) -> Result<Arc<str>, Error> {
    let json = serde_json::to_string(value);
    json.map(Arc::from).map_err(|why| Error::Invalid(format!("JSON cannot represent the value: {why}")))
}
