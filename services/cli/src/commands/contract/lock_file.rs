//! Reads and replaces a lock file of contracts.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use qmesh::files::{self, Access, Draft};
use qmesh_schema::{LOCK_FILE_BYTES_MAX, Lock};
use qmesh_terminal::exit::{Exit, Problem};

/// The default file name.
pub(super) const DEFAULT_NAME: &str = "contracts.lock";

/// Exclusive access to a lock file. No other `qmesh` process replaces the file while this value exists.
pub(super) struct Guard {
    /// The path with all symlinks resolved.
    path: PathBuf,
    /// The parent directory, which stays locked while this handle is open. `None` on platforms other than
    /// Unix.
    _directory: Option<File>,
}

/// Reads a file that has to exist.
pub(super) fn read(path: &Path) -> Result<Lock, Problem> {
    read_if_present(path)?.ok_or_else(|| {
        Problem::new(Exit::Failed, format!("{} does not exist", path.display()))
            .hint("write it from a running mesh: `qmesh contract export`")
    })
}

pub(super) fn read_if_present(path: &Path) -> Result<Option<Lock>, Problem> {
    let unreadable = |why: &dyn std::fmt::Display| {
        Problem::new(Exit::Failed, format!("cannot read {}: {why}", path.display()))
    };
    match files::read_text(path, LOCK_FILE_BYTES_MAX) {
        Ok(text) => Lock::parse(&text).map(Some).map_err(|error| unreadable(&error)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(unreadable(&error)),
    }
}

impl Guard {
    /// Blocks while another command holds a lock file in the same directory.
    pub(super) fn new(path: &Path) -> io::Result<Self> {
        let path = match fs::canonicalize(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => std::path::absolute(path)?,
            resolved => resolved?,
        };
        // Take the OS lock on the directory, because a lock on the file itself would be lost when the file is
        // replaced. Only Unix can open directories.
        let directory = path.parent().filter(|_| cfg!(unix)).map(File::open).transpose()?;
        directory.as_ref().map(File::lock).transpose()?;
        Ok(Self { path, _directory: directory })
    }

    /// Replaces the file atomically, preserving its permissions.
    pub(super) fn replace(&self, lock: &Lock) -> io::Result<()> {
        let temporary = Draft::create(&self.path, Access::Default)?;
        if let Ok(old) = fs::metadata(&self.path) {
            temporary.as_file().set_permissions(old.permissions())?;
        }
        temporary.as_file().write_all(lock.to_string().as_bytes())?;
        temporary.commit()
    }
}
