//! A small file system that a test can fill.

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::Command,
};

/// A file system of 64 MiB in memory. Mounting it needs root.
#[derive(Debug)]
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Creates the directory, and mounts the file system there.
    ///
    /// # Panics
    /// If either fails.
    #[must_use]
    pub fn mount(path: PathBuf) -> Self {
        fs::create_dir(&path).expect("the mount point is new");
        let mount = Command::new("mount").args(["-t", "tmpfs", "-o", "size=64m", "none"]).arg(&path).status();
        assert!(mount.expect("mount is installed").success());
        Self(path)
    }

    /// The mount point.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Takes all free space until the returned file is dropped.
    ///
    /// # Panics
    /// If no file can be created.
    #[must_use]
    pub fn fill(&self) -> fs::File {
        let mut file = tempfile::tempfile_in(&self.0).expect("the disk is writable");
        let end = io::copy(&mut io::repeat(1), &mut file).map_err(|error| error.kind());
        assert_eq!(end, Err(io::ErrorKind::StorageFull));
        file
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Ignore errors, which would mask the test's own failure.
        let _unmounted = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}
