//! The mesh that owns a file. It is part of a key in the table `meta`, where earlier versions ignore it.

use redb::{Error, ReadableTable, Table};

const PREFIX: &str = "owner ";

/// Returns the owner, which is empty if there is none.
pub(super) fn read(meta: &impl ReadableTable<&'static str, u64>) -> Result<String, Error> {
    let first = meta.range(PREFIX..)?.next().transpose()?;
    Ok(first.and_then(|(key, _)| key.value().strip_prefix(PREFIX).map(str::to_owned)).unwrap_or_default())
}

pub(super) fn write(meta: &mut Table<'_, &'static str, u64>, owner: &str) -> Result<(), Error> {
    let before = read(meta)?;
    if before != owner {
        meta.remove(&*format!("{PREFIX}{before}"))?;
        meta.insert(&*format!("{PREFIX}{owner}"), 0)?;
    }
    Ok(())
}
