//! A store that keeps all mailboxes in one file: a write-ahead journal, and tables in the embedded database
//! redb.

mod block;
mod checksum;
mod commit;
#[cfg(target_os = "linux")]
mod direct;
mod file;
mod head;
mod inspection;
mod journal;
mod memtable;
mod numbers;
mod owner;
mod page;
mod pages;
mod record;
mod rows;
mod scan;
mod snapshot;
mod state;
mod tables;
mod verification;
mod verify;

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

pub(super) use self::file::Disk;
use self::rows::Rows;
pub(super) use self::state::state_file_name;
pub use self::verification::{DamagedRow, Verification};
#[cfg(any(test, feature = "__testing"))]
pub(super) use self::verify::salvage;
#[cfg(any(test, feature = "__fuzzing"))]
pub use self::{block::store_block, page::store_page, record::store_journal};
use crate::{
    mailbox::{Applied, Batch, Row, Seq, Store, StoreError},
    position::Position,
};

/// How long to wait for a file that another process, or an earlier run of the service, still has open.
const IN_USE_MAX: Duration = Duration::from_secs(3);

/// An embedded store in a single file. Each instance has its own file.
///
/// After a failed write or sync, the store cannot be reopened in this process. The OS may have dropped the
/// unwritten bytes, and a second sync would succeed without them.
///
/// If a row's entry or body is damaged, reads return the row with its damaged bytes, or with an empty entry.
/// If rows may be missing or out of date, the store does not open; see [`verify`](Self::verify).
pub struct Embedded {
    path: Option<PathBuf>,
    /// The path and store identity of the most recently opened file.
    opened: Option<(PathBuf, u64)>,
    /// The rows of the open file, or `None` while the store is closed.
    open: Arc<Mutex<Option<Rows>>>,
    /// The error that closed the store permanently, if any.
    failure: Option<StoreError>,
    is_detached: bool,
    position: Position,
}

impl Embedded {
    /// The name of the mailbox file in a node's subdirectory of the data directory.
    pub const MAILBOX_FILE: &str = "mailboxes.db";

    /// Uses a file in the node's subdirectory of the data directory: `mailboxes.db`, or `state-SERVICE.db` for a
    /// durable service.
    #[must_use]
    pub fn in_data_dir() -> Self {
        Self {
            path: None,
            opened: None,
            open: Arc::default(),
            failure: None,
            is_detached: false,
            position: Position::default(),
        }
    }

    /// Uses this file, creating it if it is missing. An empty file counts as damaged.
    pub fn file(path: impl Into<PathBuf>) -> Self {
        Self { path: Some(path.into()), ..Self::in_data_dir() }
    }

    /// Opens a store on an arbitrary storage backend.
    #[cfg(any(test, feature = "__testing"))]
    pub(super) fn on(backend: impl redb::StorageBackend, is_new: bool) -> Result<Self, StoreError> {
        let (disk, path) = (Disk::new(backend), PathBuf::from(Self::MAILBOX_FILE));
        let rows = open_rows(disk, is_new).map_err(|why| explain("mailbox", &path, &why))?;
        Ok(Self {
            opened: Some((path, rows.id())),
            open: Arc::new(Mutex::new(Some(rows))),
            ..Self::in_data_dir()
        })
    }

    async fn with_rows<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut Rows) -> Result<T, redb::Error> + Send + 'static,
    ) -> Result<T, StoreError> {
        let result = self.run_blocking(|open| open.as_mut().map(work).transpose()).await?;
        result.ok_or_else(|| StoreError::new("the store is closed"))
    }

    /// Runs blocking work. Corruption closes the store, so that the next `open` can inspect the file. Any
    /// other error closes it permanently.
    async fn run_blocking<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut Option<Rows>) -> Result<T, redb::Error> + Send + 'static,
    ) -> Result<T, StoreError> {
        self.failure.clone().map_or(Ok(()), Err)?;
        let open = Arc::clone(&self.open);
        let result = blocking(move || {
            let mut open = open.lock();
            let result = work(&mut open);
            drop(open.take_if(|_| result.as_ref().is_err_and(is_damage)));
            result
        });
        let result = result.await.inspect_err(|why| self.failure = Some(why.clone()))?;
        result.map_err(|why| {
            let error = explain(
                "mailbox",
                self.opened.as_ref().map_or_else(|| Path::new(Self::MAILBOX_FILE), |(path, _)| path),
                &why,
            );
            self.failure = (!is_damage(&why)).then(|| error.clone());
            error
        })
    }
}

fn is_damage(error: &redb::Error) -> bool {
    use io::ErrorKind::{InvalidData, UnexpectedEof};
    matches!(error, redb::Error::Corrupted(_))
        || matches!(error, redb::Error::Io(why) if matches!(why.kind(), InvalidData | UnexpectedEof))
}

/// Builds an error that describes the problem with a file and how to fix it. `kind` is `mailbox` or `state`.
fn explain(kind: &str, path: &Path, error: &redb::Error) -> StoreError {
    let path = path.display();
    let why = if let redb::Error::Io(why) = error { why.to_string() } else { error.to_string() };
    StoreError::new(match error {
        redb::Error::DatabaseAlreadyOpen => format!("{path} is in use; stop the node that has it open"),
        _ if is_damage(error) => format!("{path} is damaged: {why}; run `qmesh {kind} verify {path}`"),
        _ => format!("{path}: {why}"),
    })
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, StoreError> {
    tokio::task::spawn_blocking(work).await.map_err(StoreError::new)
}

/// Creates or opens a file, and waits briefly if it is in use. `open` learns whether the file is new.
async fn open_file<T: Send + 'static>(
    path: &Path,
    open: impl Fn(Disk, bool) -> Result<T, redb::Error> + Clone + Send + 'static,
) -> Result<Result<T, redb::Error>, StoreError> {
    let deadline = Instant::now() + IN_USE_MAX;
    loop {
        let (path, open) = (path.to_owned(), open.clone());
        let attempt = move || {
            file::create(&path, |disk| open(disk, true))?.map_or_else(|| open(file::open(&path)?, false), Ok)
        };
        match blocking(attempt).await? {
            Err(redb::Error::DatabaseAlreadyOpen) if Instant::now() < deadline => {
                sleep(IN_USE_MAX / 100).await
            }
            opened => return Ok(opened),
        }
    }
}

fn open_rows(disk: Disk, is_new: bool) -> Result<Rows, redb::Error> {
    if is_new { Rows::create(disk) } else { Rows::open(disk) }
}

// === impl Embedded ===

#[async_trait]
impl Store for Embedded {
    fn is_shared(&self) -> bool {
        false
    }

    fn location(&self) -> String {
        self.path.as_ref().map(|path| path.display().to_string()).unwrap_or_default()
    }

    async fn open(&mut self, folder: Option<&Path>) -> Result<(), StoreError> {
        self.failure.clone().map_or(Ok(()), Err)?;
        let open = Arc::clone(&self.open);
        // Taking the lock waits for any work left over from an earlier run of the service.
        if blocking(move || open.lock().is_some()).await? {
            return Ok(());
        }
        let path = self.path.clone().or_else(|| folder.map(|folder| folder.join(Self::MAILBOX_FILE)));
        let path = path.ok_or_else(|| {
            StoreError::new("the node has no data directory; set a path with Embedded::file")
        })?;
        let rows = open_file(&path, open_rows).await?.map_err(|why| explain("mailbox", &path, &why))?;
        self.position = Position::open(folder, rows.id()).await;
        self.position.check(0, self.position.get().counts[0], rows.position);
        self.position.save().await;
        self.opened = Some((path, rows.id()));
        *self.open.lock() = Some(rows);
        Ok(())
    }

    fn id(&self) -> Option<u64> {
        self.opened.as_ref().map(|(_, id)| *id)
    }

    async fn swap_owner(&mut self, expected: &str, new: &str) -> Result<Option<String>, StoreError> {
        let (expected, new) = (expected.to_owned(), new.to_owned());
        self.with_rows(move |rows| rows.swap_owner(&expected, new)).await.map(Some)
    }

    fn has_rollback(&self) -> bool {
        self.position.get().has_rollback
    }

    fn clear_rollback(&self, is_accepted: bool) {
        self.position.clear_rollback(is_accepted);
    }

    fn is_detached(&self) -> bool {
        self.is_detached
    }

    async fn mailboxes(&mut self) -> Result<Vec<String>, StoreError> {
        self.with_rows(|rows| rows.tables()?.reader()?.mailboxes()).await
    }

    async fn load(&mut self, mailbox: &str) -> Result<Vec<Row>, StoreError> {
        let mut rows = Vec::<Row>::new();
        loop {
            let page = self.load_page(mailbox, rows.last().map(|row| row.seq)).await?;
            if page.is_empty() {
                return Ok(rows);
            }
            rows.extend(page);
        }
    }

    async fn load_page(&mut self, mailbox: &str, after: Option<Seq>) -> Result<Vec<Row>, StoreError> {
        let mailbox = mailbox.to_owned();
        self.with_rows(move |rows| rows.tables()?.reader()?.entries(&mailbox, after)).await
    }

    async fn apply(&mut self, batch: Batch) -> Result<Applied, StoreError> {
        let position = self.position.clone();
        let apply = move |rows: &mut Rows| {
            let (applied, is_detached) = (rows.apply(batch)?, rows.is_detached()?);
            if !is_detached {
                position.advance(0, rows.position);
                position.save_blocking();
            }
            Ok((applied, is_detached))
        };
        let (applied, is_detached) = self.with_rows(apply).await?;
        if is_detached && !self.is_detached {
            tracing::error!(
                "the mailbox file was deleted or replaced; export the messages before the node stops"
            );
        }
        self.is_detached = is_detached;
        Ok(if is_detached { Applied { free_bytes: Some(0), ..applied } } else { applied })
    }

    async fn close(&mut self) -> Result<(), StoreError> {
        self.run_blocking(|open| open.take().map_or(Ok(()), Rows::close)).await
    }
}

impl fmt::Debug for Embedded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Embedded").field(&self.path).finish()
    }
}
