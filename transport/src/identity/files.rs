//! Reads and writes files that contain secrets. The files are private to their owner, written atomically, and
//! protected by an inter-process lock.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::Path,
    time::SystemTime,
};

use super::IdentityError;
use crate::files::{self, Access, Draft};

/// An inter-process lock on a directory, released on drop.
#[must_use]
pub(super) struct Lock(#[expect(dead_code, reason = "closing the file releases the lock")] File);

/// Locks `dir`, blocking while another process holds the lock. If `dir` is missing, it is created with mode
/// 0700.
pub(super) fn lock(dir: &Path) -> Result<Lock, IdentityError> {
    ensure_dir(dir)?;
    let path = dir.join("lock");
    let file =
        files::open_or_create(&path, Access::DirectoryOwner).map_err(|source| file_error(&path, source))?;
    file.lock().map_err(|source| file_error(&path, source))?;
    Ok(Lock(file))
}

/// Locks the directory that contains `path`.
pub(super) fn lock_beside(path: &Path) -> Result<Lock, IdentityError> {
    lock(path.parent().unwrap_or(path))
}

/// Reads a text file. Returns `None` if the file does not exist.
pub(super) fn read(path: &Path) -> Result<Option<String>, IdentityError> {
    if_present(path, files::read_text(path, files::BYTES_MAX))
}

/// Reads a text file that must exist.
pub(super) fn read_existing(path: &Path) -> Result<String, IdentityError> {
    files::read_text(path, files::BYTES_MAX).map_err(|source| file_error(path, source))
}

/// Like [`read`], for a file whose damage the caller handles. A file that is not text counts as empty.
pub(super) fn read_damaged_as_empty(path: &Path) -> Result<Option<String>, IdentityError> {
    let bytes = if_present(path, files::read(path, files::BYTES_MAX))?;
    Ok(bytes.map(|bytes| files::decode(&bytes).unwrap_or_default()))
}

/// Like [`read_damaged_as_empty`], with the modification time of the same contents, even if the file is replaced
/// meanwhile.
pub(super) fn read_with_modification_time(
    path: &Path,
) -> Result<Option<(String, SystemTime)>, IdentityError> {
    let read = File::open(path).and_then(|mut file| {
        let bytes = files::read_from(&mut file, files::BYTES_MAX)?;
        Ok((files::decode(&bytes).unwrap_or_default(), file.metadata()?.modified()?))
    });
    if_present(path, read)
}

/// Writes a file atomically with mode 0600. Readers see either the old or the new contents. The file is
/// durable on return, so a series of writes keeps its order across a power failure.
pub(super) fn write(path: &Path, text: &str) -> Result<(), IdentityError> {
    write_then(path, text, |_| ())
}

/// Like [`write`], but with mode 0644, for a file without secrets.
pub(super) fn write_public(path: &Path, text: &str) -> Result<(), IdentityError> {
    write_then(path, text, |_file| {
        // Some file systems have no modes.
        #[cfg(unix)]
        if let Err(error) = _file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o644)) {
            tracing::warn!(target: "qmesh::transport", %error, "other users may be unable to read {}", path.display());
        }
    })
}

fn write_then(path: &Path, text: &str, before_commit: impl FnOnce(&File)) -> Result<(), IdentityError> {
    let written = Draft::create(path, Access::DirectoryOwner).and_then(|draft| {
        draft.as_file().write_all(text.as_bytes())?;
        before_commit(draft.as_file());
        draft.commit()
    });
    written.map_err(|source| file_error(path, source))
}

/// Renames a file within its directory, atomically and durably.
pub(super) fn rename(from: &Path, to: &Path) -> Result<(), IdentityError> {
    files::rename(from, to).map_err(|source| file_error(from, source))
}

/// Removes a file, unless another process has done so.
pub(super) fn remove(path: &Path) -> Result<(), IdentityError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(file_error(path, error)),
        _ => Ok(()),
    }
}

/// Whether [`write`] could replace this file. Symlinks are left alone, because mounted secrets use them.
pub(super) fn is_replaceable(path: &Path) -> bool {
    let is_file = fs::symlink_metadata(path).is_ok_and(|found| found.is_file());
    is_file && Draft::create(path, Access::Private).is_ok()
}

/// Creates a directory and any missing parents with mode 0700.
pub(super) fn ensure_dir(dir: &Path) -> Result<(), IdentityError> {
    files::create_dir_all(dir, Access::DirectoryOwner).map_err(|source| file_error(dir, source))
}

// === helpers ===

fn if_present<T>(path: &Path, read: io::Result<T>) -> Result<Option<T>, IdentityError> {
    match read {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some).map_err(|error| file_error(path, error)),
    }
}

fn file_error(path: &Path, source: io::Error) -> IdentityError {
    IdentityError::File { path: path.to_owned(), source }
}

#[cfg(all(test, unix))]
mod tests {
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};

    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn files_written_by_root_belong_to_the_owner_of_their_directory() {
        let dir = tempfile::tempdir().unwrap();
        let (data, user, group) = (dir.path().join("data"), 61_234, 61_235);
        fs::create_dir(&data).unwrap();
        chown(&data, Some(user), Some(group)).unwrap();
        let invitations = data.join("authority/invitations");
        drop(lock(&invitations).unwrap());
        write(&invitations.join("one"), "secret").unwrap();
        write(&invitations.join("one"), "changed").unwrap();
        for (path, mode) in [
            ("authority", 0o700),
            ("authority/invitations", 0o700),
            ("authority/invitations/lock", 0o600),
            ("authority/invitations/one", 0o600),
        ] {
            let created_file = fs::metadata(data.join(path)).unwrap();
            assert_eq!((created_file.uid(), created_file.gid()), (user, group), "{path}");
            assert_eq!(created_file.permissions().mode() & 0o777, mode, "{path}");
        }

        let of_root = dir.path().join("of root");
        fs::write(&of_root, "").unwrap();
        symlink(&of_root, data.join("lock")).unwrap();
        assert!(lock(&data).is_err(), "root follows the user's symlink");
    }

    #[test]
    fn a_symlink_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let (elsewhere, path) = (dir.path().join("elsewhere"), dir.path().join("list.txt"));
        fs::write(&elsewhere, "others need this").unwrap();
        symlink(&elsewhere, &path).unwrap();
        write(&path, "new").unwrap();
        assert_eq!(fs::read_to_string(&elsewhere).unwrap(), "others need this");
        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
    }
}
