//! Rules that the file and the database share: the identity of a store, and its format number.

use crate::mailbox::StoreError;

/// Creates the id of a durable service's store: the time in seconds, and random bits.
pub(crate) fn new_state_id() -> u64 {
    let now = jiff::Timestamp::now().as_second().unsigned_abs();
    now << 28 | rand::random::<u64>() >> 36
}

/// Checks that a store has the `latest` format of its kind, or an earlier one.
pub(crate) fn check_format(found: u32, latest: u32) -> Result<(), StoreError> {
    if (1..=latest).contains(&found) {
        return Ok(());
    }
    Err(StoreError(format!(
        "the mailboxes have format {found}, and this version reads up to {latest}; use a later version"
    )))
}
