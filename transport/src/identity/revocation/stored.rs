//! Stores revocation lists in a directory. `revoked-AUTHORITY.txt` is a CA's latest list. Files named
//! `revoked-AUTHORITY-NUMBER.txt` are older lists with revocations that the latest lacks.

use std::{
    fs,
    path::{Path, PathBuf},
};

use super::{RevocationError, RevocationList, lists::Lists};
use crate::{
    NodeId,
    identity::{IdentityError, files, revoke::unix_ms},
};

/// The result of loading one list file.
pub(in crate::identity) type StoredList = Result<RevocationList, IdentityError>;

/// The path of a CA's latest list.
pub(in crate::identity) fn path(dir: &Path, authority: NodeId) -> PathBuf {
    dir.join(format!("revoked-{authority}.txt"))
}

/// Loads a CA's lists, verifying each with `read`. Each list has its own result, so a corrupt list does not
/// hide the others.
pub(in crate::identity) fn read_all(
    dir: &Path,
    authority: NodeId,
    read: impl Fn(&str) -> Result<RevocationList, RevocationError>,
) -> Vec<StoredList> {
    let older = format!("revoked-{authority}-");
    let is_older = |name: &str| {
        let number = name.strip_prefix(&older).and_then(|rest| rest.strip_suffix(".txt"));
        number.is_some_and(|number| number.parse::<u64>().is_ok())
    };
    let entries = fs::read_dir(dir).into_iter().flatten().filter_map(Result::ok);
    let older = entries.filter(|entry| entry.file_name().to_str().is_some_and(is_older));
    let paths = std::iter::once(path(dir, authority)).chain(older.map(|entry| entry.path()));
    paths.filter_map(|path| read_one(path, &read)).collect()
}

/// The CAs whose latest list is in `dir`, judging by the file names.
pub(in crate::identity) fn signers(dir: &Path) -> Vec<NodeId> {
    let signer = |name: &str| name.strip_prefix("revoked-")?.strip_suffix(".txt")?.parse::<NodeId>().ok();
    let entries = fs::read_dir(dir).into_iter().flatten().filter_map(Result::ok);
    entries.filter_map(|entry| signer(entry.file_name().to_str()?)).collect()
}

/// Loads a list, if the file exists.
fn read_one(
    path: PathBuf,
    read: impl Fn(&str) -> Result<RevocationList, RevocationError>,
) -> Option<StoredList> {
    let text = files::read_damaged_as_empty(&path).transpose()?;
    Some(text.and_then(|text| read(&text).map_err(|problem| IdentityError::Revocations { path, problem })))
}

/// Renames a corrupt list to make way for a valid one. The file is kept because it may contain revocations
/// that the valid list lacks, which an operator can still read.
pub(in crate::identity) fn back_up_corrupt_list(damaged: &Path) -> Result<(), IdentityError> {
    let backup = damaged.with_extension(format!("damaged-{}", unix_ms()));
    let (from, to) = (damaged.display(), backup.display());
    tracing::warn!(target: "qmesh::transport", "{from} is damaged: a newer list replaces it, and it is kept as {to}");
    files::rename(damaged, &backup)
}

impl RevocationList {
    /// Writes the list to `dir`, unless the stored lists already cover its revocations. `read` verifies the
    /// stored lists.
    pub(in crate::identity) fn store(
        &self,
        dir: &Path,
        read: impl Fn(&str) -> Result<Self, RevocationError>,
    ) -> Result<(), IdentityError> {
        let _lock = files::lock(dir)?;
        let mut lists = Lists::default();
        for stored in read_all(dir, self.authority(), read) {
            match stored {
                Ok(list) => drop(lists.add(&list)),
                Err(IdentityError::Revocations { path, .. }) => back_up_corrupt_list(&path)?,
                Err(error) => return Err(error),
            }
        }
        let previous_lists = lists.all().to_vec();
        if lists.add(self).is_none() {
            return Ok(());
        }
        // Write the older lists first, so that every revocation is in some file at all times.
        let older = |list: &Self| dir.join(format!("revoked-{}-{}.txt", list.authority(), list.number()));
        let Some((newest, others)) = lists.all().split_last() else { return Ok(()) };
        for list in others {
            files::write_public(&older(list), list.text())?;
        }
        files::write_public(&path(dir, newest.authority()), newest.text())?;
        for superseded in previous_lists.iter().filter(|list| !others.contains(list)) {
            // Ignore errors: the previous latest list has no file under this name, and other leftovers are
            // removed when the next list is stored.
            drop(fs::remove_file(older(superseded)));
        }
        Ok(())
    }
}
