//! A node's own directory, `<data directory>/nodes/<name>/`. It holds state for the node's next start, and
//! the node's addresses for other processes on the host.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use qmesh_transport::{
    Address,
    files::{self, Access},
};
use tokio::time::{Instant, sleep};

/// The file that a node locks while it shuts down.
const STOPPING_FILE: &str = "stopping";
/// How long a node waits for the shutdown of its predecessor, in addition to the drain timeout.
const AFTER_DRAIN_MAX: Duration = Duration::from_secs(5);
/// The interval at which it checks, and the time that it then leaves the predecessor's process to exit.
const PREDECESSOR_CHECK_EVERY: Duration = Duration::from_millis(100);

/// A node's own directory, locked while the node runs.
#[derive(Debug)]
pub(crate) struct DataDir {
    folder: PathBuf,
    lock: File,
}

/// The error returned when a node cannot use its data directory.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DataDirError {
    /// Another process runs the same node.
    #[error("node `{name}` is already running with the data directory {}; give this node another name", folder.display())]
    InUse {
        /// The name of the node.
        name: String,
        /// The data directory.
        folder: PathBuf,
    },
    /// A file cannot be read or written.
    #[error("{}: {source}{}", path.display(), remedy(.source))]
    Io {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
}

impl DataDir {
    pub(crate) fn open(root: &Path, name: &str) -> Result<Self, DataDirError> {
        let folder = root.join("nodes").join(name);
        files::create_dir_all(&folder, Access::Default)
            .map_err(|source| DataDirError::Io { path: folder.clone(), source })?;
        // Lock a file named `running`. The name `lock` is already in use: the identity code locks that file
        // while it reads or generates the node's key.
        let path = folder.join("running");
        let lock = files::open_or_create(&path, Access::Default);
        let lock = lock.map_err(|source| DataDirError::Io { path: path.clone(), source })?;
        match lock.try_lock() {
            Ok(()) => {
                if let Err(error) = files::remove_abandoned_drafts(&folder) {
                    tracing::warn!(target: "qmesh::runtime", %error, "cannot remove old drafts in {}", folder.display());
                }
                Ok(Self { folder, lock })
            }
            Err(fs::TryLockError::WouldBlock) => {
                Err(DataDirError::InUse { name: name.to_owned(), folder: root.to_owned() })
            }
            Err(fs::TryLockError::Error(source)) => Err(DataDirError::Io { path, source }),
        }
    }

    /// Waits for a limited time while the node `name` shuts down.
    pub(crate) async fn wait_for_predecessor(root: &Path, name: &str, drain_timeout: Duration) {
        // Without the file, no node is stopping. `open` reports an unusable directory.
        let Ok(file) = File::open(root.join("nodes").join(name).join(STOPPING_FILE)) else { return };
        let is_stopping = || matches!(file.try_lock_shared(), Err(fs::TryLockError::WouldBlock));
        if !is_stopping() {
            return;
        }
        tracing::info!(target: "qmesh::runtime", "waiting for the shutdown of the previous node `{name}`");
        let start = Instant::now();
        while is_stopping() && start.elapsed() < drain_timeout.saturating_add(AFTER_DRAIN_MAX) {
            sleep(PREDECESSOR_CHECK_EVERY).await;
        }
        sleep(PREDECESSOR_CHECK_EVERY).await;
    }

    /// Makes a successor wait until the result is dropped. If that fails, a successor finds the name in use.
    pub(crate) fn mark_stopping(&self) -> Option<File> {
        let file = files::open_or_create(&self.folder.join(STOPPING_FILE), Access::Default).ok()?;
        file.try_lock().is_ok().then_some(file)
    }

    /// The node's own directory.
    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    /// The data directory, which nodes share.
    pub(crate) fn root(&self) -> &Path {
        self.folder.ancestors().nth(2).unwrap_or(&self.folder)
    }

    /// Whether the host joined a mesh by invitation, which stores the inviter's addresses.
    pub(crate) fn has_joined(&self) -> bool {
        self.root().join("seeds").exists()
    }

    /// Runs [`next_incarnation`](Self::next_incarnation) on a blocking thread, which keeps the directory locked.
    pub(crate) async fn begin(dir: Option<Self>, now_ms: u64) -> Result<(u64, Option<Self>), DataDirError> {
        let Some(dir) = dir else { return Ok((now_ms, None)) };
        let path = dir.folder.clone();
        let begun = crate::task::offload(move || dir.next_incarnation(now_ms).map(|it| (it, Some(dir))));
        begun.await.ok_or_else(|| DataDirError::Io { path, source: io::ErrorKind::Interrupted.into() })?
    }

    /// Returns the incarnation for this start. It is higher than the previous one, even if the clock went
    /// back.
    fn next_incarnation(&self, now_ms: u64) -> Result<u64, DataDirError> {
        let path = self.folder.join("incarnation");
        let stored = match fs::read_to_string(&path) {
            Ok(text) => text.trim().parse().unwrap_or(0),
            Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
            Err(source) => return Err(DataDirError::Io { path, source }),
        };
        let next = now_ms.max(stored + 1);
        self.write("incarnation", &next.to_string())?;
        Ok(next)
    }

    /// Writes the addresses of the node, for other processes on this host.
    pub(crate) fn publish(&self, addresses: &[Address]) -> Result<(), DataDirError> {
        let lines: Vec<_> = addresses.iter().map(Address::to_string).collect();
        let path = self.folder.join("address");
        let written = files::write_unsynced(&path, lines.join("\n"), Access::Default);
        written.map_err(|source| DataDirError::Io { path, source })
    }

    /// Releases the directory after the node has stopped, so that the node can be started again while old
    /// handles still exist.
    pub(crate) fn release(&self) {
        // Ignore errors. If removal fails, other processes merely dial a dead address, and closing the file
        // releases the lock anyway.
        drop(fs::remove_file(self.folder.join("address")));
        drop(self.lock.unlock());
    }

    /// Replaces a file atomically and durably.
    pub(super) fn write(&self, file: &str, content: &str) -> Result<(), DataDirError> {
        let path = self.folder.join(file);
        files::write(&path, content, Access::Default).map_err(|source| DataDirError::Io { path, source })
    }
}

fn remedy(error: &io::Error) -> &'static str {
    if cfg!(unix) && error.kind() == io::ErrorKind::PermissionDenied {
        "; start the node as the owner of the data directory, or give all its files to this user with `chown -R`"
    } else {
        ""
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::wall_clock::WallClock;

    #[test]
    fn the_incarnation_increases_even_if_the_clock_went_back() {
        let root = tempfile::tempdir().unwrap();
        let data = DataDir::open(root.path(), "lobby").unwrap();
        let now = WallClock::default().now_ms();
        let future = now + 1_000_000_000;
        data.write("incarnation", &future.to_string()).unwrap();
        assert_eq!(data.next_incarnation(now).unwrap(), future + 1);
        assert_eq!(data.next_incarnation(now).unwrap(), future + 2);
    }

    #[test]
    fn a_running_node_does_not_block_access_to_its_key() {
        let root = tempfile::tempdir().unwrap();
        let identity = qmesh_transport::Identity::dev(root.path()).unwrap();
        let _running = DataDir::open(root.path(), "lobby").unwrap();
        identity.credentials("lobby").unwrap();
    }

    #[test]
    fn a_node_cannot_run_twice_concurrently() {
        let root = tempfile::tempdir().unwrap();
        let first = DataDir::open(root.path(), "lobby").unwrap();
        let second = DataDir::open(root.path(), "lobby").unwrap_err().to_string();
        assert!(second.contains("is already running"), "{second}");
        drop(first);
        DataDir::open(root.path(), "lobby").unwrap();
    }
}
