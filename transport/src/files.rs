//! Reads files up to a limit, creates them, and replaces them atomically and durably.
//!
//! A reader sees the old content or the new one. Once a synced write has returned, a power failure does not undo it,
//! provided that the system can sync a directory, which Windows cannot. All functions block.

#[cfg(unix)]
pub(crate) mod owner;
mod reading;

use std::{
    fs::{self, DirBuilder, File},
    io::{self, ErrorKind, Write as _},
    path::{Path, PathBuf},
    time::Duration,
};

pub use self::reading::{BYTES_MAX, decode, lines, read, read_from, read_text};

const DRAFT_PREFIX: &str = ".qmesh-draft-";
/// A draft that has not changed for this long was left by a process that died.
const ABANDONED_AFTER: Duration = Duration::from_hours(1);

/// Who may read a new file. On Windows, its directory decides that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Access {
    /// Only its owner: mode 0600.
    Private,
    /// The umask sets the permissions. If root creates the file, it belongs to the owner of its directory.
    Default,
    /// Mode 0600. If root creates the file, it belongs to the owner of its directory.
    DirectoryOwner,
}

/// A temporary file beside its destination, for content that is streamed. It is removed unless it is committed.
#[derive(Debug)]
#[must_use = "the content is lost unless the draft is committed"]
pub struct Draft {
    file: File,
    path: PathBuf,
    destination: PathBuf,
}

/// Creates or replaces a file. A symlink is replaced, and not followed.
///
/// # Errors
/// The file cannot be written. It is unchanged, unless only the sync of its directory has failed.
pub fn write(path: &Path, content: impl AsRef<[u8]>, access: Access) -> io::Result<()> {
    let draft = Draft::create(path, access)?;
    draft.as_file().write_all(content.as_ref())?;
    draft.commit()
}

/// Like [`write()`], but does not wait for the disk. For content that means nothing after a power failure.
///
/// # Errors
/// The file cannot be written. It is unchanged.
#[expect(clippy::disallowed_methods, reason = "the content need not survive")]
pub fn write_unsynced(path: &Path, content: impl AsRef<[u8]>, access: Access) -> io::Result<()> {
    let draft = Draft::create(path, access)?;
    draft.as_file().write_all(content.as_ref())?;
    fs::rename(&draft.path, path)
}

/// Opens a file for reading and writing, and creates it if it is missing.
///
/// Root does not follow a symlink that another user could have planted.
///
/// # Errors
/// The file cannot be opened or created.
pub fn open_or_create(path: &Path, access: Access) -> io::Result<File> {
    match create_new(path, access) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            let options = &mut open_options(access);
            #[cfg(unix)]
            if owner::is_root_in_shared_directory(path)? {
                let flags = rustix::fs::OFlags::NOFOLLOW.bits().cast_signed();
                std::os::unix::fs::OpenOptionsExt::custom_flags(options, flags);
            }
            // The target of a symlink may be missing.
            options.create(true).truncate(false).open(path)
        }
        created => created,
    }
}

/// Creates a directory and its missing parents. Their mode is 0700 where a file's would be 0600.
///
/// # Errors
/// A directory cannot be created.
pub fn create_dir_all(directory: &Path, access: Access) -> io::Result<()> {
    if directory.as_os_str().is_empty() || directory.is_dir() {
        return Ok(());
    }
    if let Some(parent) = directory.parent().filter(|parent| !parent.exists()) {
        create_dir_all(parent, access)?;
    }
    let builder = &mut DirBuilder::new();
    if access != Access::Default {
        #[cfg(unix)]
        std::os::unix::fs::DirBuilderExt::mode(builder, 0o700);
    }
    match builder.create(directory) {
        // Another process created it first.
        Err(error) if error.kind() == ErrorKind::AlreadyExists && directory.is_dir() => return Ok(()),
        created => created?,
    }
    #[cfg(unix)]
    if access != Access::Private {
        owner::chown_path(directory);
    }
    Ok(())
}

/// Renames a file or a directory within its parent. The caller has synced the content of the files.
///
/// # Errors
/// The rename or a sync has failed.
#[expect(clippy::disallowed_methods, reason = "this adds the syncs")]
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    if from.is_dir() {
        sync_directory(from)?;
    }
    fs::rename(from, to)?;
    sync_directory(parent(to))
}

/// Removes the drafts that crashed processes have left in a directory at least an hour ago.
///
/// # Errors
/// The directory cannot be listed, or a draft cannot be removed.
pub fn remove_abandoned_drafts(directory: &Path) -> io::Result<()> {
    for entry in directory.read_dir()? {
        let entry = entry?;
        let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
        if entry.file_name().to_string_lossy().starts_with(DRAFT_PREFIX) && age() >= Some(ABANDONED_AFTER) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

// === impl Draft ===

impl Draft {
    /// Creates an empty draft. Concurrent drafts of one destination do not disturb each other.
    ///
    /// # Errors
    /// No file can be created in the destination's directory.
    pub fn create(destination: &Path, access: Access) -> io::Result<Self> {
        let path = parent(destination).join(format!("{DRAFT_PREFIX}{:016x}", rand::random::<u64>()));
        let file = create_new(&path, access)?;
        Ok(Self { file, path, destination: destination.to_owned() })
    }

    /// The file to write to.
    #[must_use]
    pub const fn as_file(&self) -> &File {
        &self.file
    }

    /// Syncs the content, and puts it in the place of the destination.
    ///
    /// # Errors
    /// See [`write()`].
    pub fn commit(self) -> io::Result<()> {
        self.file.sync_all()?;
        rename(&self.path, &self.destination)
    }

    /// Like [`commit`](Self::commit), but replaces nothing.
    ///
    /// # Errors
    /// Also [`ErrorKind::AlreadyExists`].
    pub fn commit_new(self) -> io::Result<()> {
        self.file.sync_all()?;
        match fs::hard_link(&self.path, &self.destination) {
            Ok(()) => fs::remove_file(&self.path).and_then(|()| sync_directory(parent(&self.destination))),
            Err(_) if self.destination.symlink_metadata().is_ok() => Err(ErrorKind::AlreadyExists.into()),
            // Some file systems have no hard links.
            Err(_) => rename(&self.path, &self.destination),
        }
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        // A committed draft is gone already. For any other, the caller has an error to report.
        drop(fs::remove_file(&self.path));
    }
}

fn open_options(access: Access) -> fs::OpenOptions {
    let mut options = File::options();
    if access != Access::Default {
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    }
    options.read(true).write(true);
    options
}

fn create_new(path: &Path, access: Access) -> io::Result<File> {
    let file = open_options(access).create_new(true).open(path)?;
    #[cfg(unix)]
    if access != Access::Private {
        owner::chown_path(path);
    }
    Ok(file)
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or_else(|| Path::new("."))
}

fn sync_directory(directory: &Path) -> io::Result<()> {
    use ErrorKind::{InvalidInput, PermissionDenied, Unsupported};

    match File::open(directory).and_then(|it| it.sync_all()) {
        // Windows and some file systems cannot open or sync a directory.
        Err(error)
            if cfg!(windows) || matches!(error.kind(), InvalidInput | PermissionDenied | Unsupported) =>
        {
            Ok(())
        }
        synced => synced,
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn only_a_committed_draft_changes_the_directory() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let [first, late, dropped] = ["first", "late", "dropped"].map(|text| {
            let draft = Draft::create(&path, Access::Default).unwrap();
            draft.as_file().write_all(text.as_bytes()).unwrap();
            draft
        });
        assert!(!path.exists());
        first.commit_new().unwrap();
        assert_eq!(late.commit_new().unwrap_err().kind(), ErrorKind::AlreadyExists);
        drop(dropped);
        assert_eq!(fs::read_to_string(&path).unwrap(), "first");
        write(&path, "second", Access::Private).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "second");
        assert_eq!(dir.path().read_dir().unwrap().count(), 1);
        #[cfg(unix)]
        assert_eq!(std::os::unix::fs::MetadataExt::mode(&path.metadata().unwrap()) & 0o777, 0o600);
    }

    #[test]
    #[cfg(unix)]
    fn a_users_own_symlink_is_followed() {
        let dir = tempfile::tempdir().unwrap();
        let [target, link] = ["target", "link"].map(|name| dir.path().join(name));
        std::os::unix::fs::symlink(&target, &link).unwrap();
        let locked = open_or_create(&link, Access::Default).unwrap();
        locked.lock().unwrap();
        for path in [target, link] {
            open_or_create(&path, Access::Default).unwrap().try_lock().unwrap_err();
        }
    }

    #[test]
    fn only_old_drafts_count_as_abandoned() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let [old, recent] = [(); 2].map(|()| Draft::create(&path, Access::Default).unwrap());
        for file in [old.as_file(), &File::create(&path).unwrap()] {
            file.set_modified(SystemTime::UNIX_EPOCH + ABANDONED_AFTER).unwrap();
        }
        remove_abandoned_drafts(dir.path()).unwrap();
        assert_eq!([&old.path, &recent.path, &path].map(|it| it.exists()), [false, true, true]);
    }
}
