//! Gives what root creates in another user's directory to that user.
//!
//! An administrator's command therefore leaves no files that a node running as that user cannot open. No symlink is
//! followed, so the directory's owner cannot obtain other files.

use std::{
    fs::{self, File, Metadata},
    io,
    os::unix::fs::{MetadataExt as _, fchown, lchown},
    path::Path,
};

const ROOT: u32 = 0;

/// Changes the owner of a file that was just created at `path`.
pub(super) fn chown_file(file: &File, path: &Path) {
    chown_with(path, file.metadata(), |user, group| fchown(file, Some(user), Some(group)));
}

/// Changes the owner of a directory or a socket that was just created.
pub(crate) fn chown_path(path: &Path) {
    chown_with(path, fs::symlink_metadata(path), |user, group| lchown(path, Some(user), Some(group)));
}

fn chown_with(path: &Path, created: io::Result<Metadata>, chown: impl FnOnce(u32, u32) -> io::Result<()>) {
    let changed = created.and_then(|created| {
        if created.uid() != ROOT {
            return Ok(());
        }
        let directory = fs::metadata(super::parent(path))?;
        if directory.uid() == ROOT { Ok(()) } else { chown(directory.uid(), directory.gid()) }
    });
    // A container may forbid `chown` even for root, but the file is still usable.
    if let Err(error) = changed {
        let path = path.display();
        tracing::warn!(target: "qmesh::transport", %error, "{path} belongs to root, and a node that runs as another user cannot read it");
    }
}
