//! Gives what root creates in another user's directory to that user.
//!
//! An administrator's command therefore leaves no files that a node running as that user cannot open.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt as _,
    path::Path,
};

use rustix::fs::{AtFlags, Gid, Uid, chownat};

const ROOT: u32 = 0;

/// Changes the owner of a file, a directory or a socket that was just created.
pub(crate) fn chown_path(path: &Path) {
    // A container may forbid `chown` even for root, but the file is still usable.
    if let Err(error) = try_chown(path) {
        let path = path.display();
        tracing::warn!(target: "qmesh::transport", %error, "{path} belongs to root, and a node that runs as another user cannot read it");
    }
}

/// Whether this process is root, and another user can write to the directory of `path`.
pub(super) fn is_root_in_shared_directory(path: &Path) -> io::Result<bool> {
    let directory = fs::metadata(super::parent(path))?;
    let is_shared = directory.uid() != ROOT || directory.mode() & 0o022 != 0;
    Ok(is_shared && rustix::process::geteuid().is_root())
}

fn try_chown(path: &Path) -> io::Result<()> {
    if fs::symlink_metadata(path)?.uid() != ROOT {
        return Ok(());
    }
    // One descriptor gives both the new owner and the place of the entry. A user who replaces a part of the
    // path with a symlink meanwhile therefore obtains nothing outside their own directories.
    let directory = File::open(super::parent(path))?;
    let owner = directory.metadata()?;
    let Some(name) = path.file_name().filter(|_| owner.uid() != ROOT) else { return Ok(()) };
    let user = Uid::from_raw(owner.uid());
    let group = Gid::from_raw(owner.gid());
    Ok(chownat(&directory, name, Some(user), Some(group), AtFlags::SYMLINK_NOFOLLOW)?)
}
