//! The entities of a durable service in one file.
//!
//! The file has the layout, the journal and the inspection of a mailbox file. Its lock excludes other
//! processes, so fencing tokens are kept in memory.

mod head;
mod open_file;
mod scan;
mod tables;
mod terms;
#[cfg(test)]
mod tests;

use std::{
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::Arc,
};

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use qmesh::{
    Receiver, Sender,
    durable::{Action, Applied, Found, Listed, Operation, Place, Row, Store, StoreError, Table},
};
use tokio::{runtime::Handle, sync::mpsc, task::spawn_blocking};

use self::open_file::OpenFile;
pub(super) use self::{
    head::MAGIC,
    scan::{has_entities, verify},
};
use super::{Embedded, file};
use crate::position::Position;

struct FileTable {
    id: u64,
    shared: Arc<Shared>,
}

struct Shared {
    path: PathBuf,
    service: String,
    status: Mutex<Status>,
    position: Position,
}

enum Status {
    Open(Arc<OpenFile>),
    /// The disk was full. The next request opens the file again, which recovers from the journal.
    Closed,
    /// A write or sync has failed, so the page cache may differ from the disk.
    Failed(StoreError),
}

pub(crate) fn state_file_name(service: &str) -> String {
    format!("state-{service}.db")
}

fn explain(path: &Path, error: &redb::Error) -> StoreError {
    StoreError::new(super::explain("state", path, error))
}

#[async_trait]
impl Store for Embedded {
    async fn open(&self, place: Place<'_>) -> Result<Arc<dyn Table>, StoreError> {
        let path = self.path.clone().or_else(|| Some(place.folder?.join(state_file_name(place.service))));
        let path =
            path.ok_or_else(|| StoreError::new("the node has no data directory; use `Embedded::file`"))?;
        if self.path.is_none() && !place.allows_own_file {
            return Err(StoreError::new(
                "`state_files` is off, as only the first copy of a program has a state file; run one copy, or \
                 give all a PostgreSQL database with --state-store",
            ));
        }
        if self.path.is_none() && !path.exists() {
            warn_of_other_node(&path);
        }
        let service = place.service.to_owned();
        let open = move |disk, is_new| {
            if is_new { OpenFile::create(disk, &service) } else { OpenFile::open(disk, &service) }
        };
        let file = super::open_file(&path, open)
            .await
            .map_err(StoreError::new)?
            .map_err(|why| explain(&path, &why))?;
        let position = Position::open(place.folder, file.id()).await;
        position.check(0, position.get().counts[0], file.position());
        position.save().await;
        let (id, status) = (file.id(), Status::Open(Arc::new(file)).into());
        let shared = Arc::new(Shared { path, service: place.service.to_owned(), status, position });
        Ok(Arc::new(FileTable { id, shared }))
    }
}

/// Warns if another node of this data directory has the service's file, as after a change of the node's name.
fn warn_of_other_node(path: &Path) {
    let Some((nodes, name)) = path.parent().and_then(Path::parent).zip(path.file_name()) else { return };
    let mut files = nodes.read_dir().into_iter().flatten().flatten().map(|node| node.path().join(name));
    if let Some(other) = files.find(|file| file.exists()) {
        tracing::warn!(
            target: "qmesh::durable", other = %other.display(),
            "this node starts with an empty store; to use the other one, start it with that node's --name"
        );
    }
}

impl Shared {
    fn open(&self) -> Result<OpenFile, redb::Error> {
        OpenFile::open(file::open(&self.path)?, &self.service)
    }

    fn file(&self, id: u64) -> Result<Arc<OpenFile>, StoreError> {
        let mut status = self.status.lock();
        let file = match &*status {
            Status::Open(file) => return Ok(Arc::clone(file)),
            Status::Failed(error) => return Err(error.clone()),
            Status::Closed => Arc::new(self.open().map_err(|why| explain(&self.path, &why))?),
        };
        if file.id() != id {
            return Err(StoreError::new(format!("{} was replaced; restart the node", self.path.display())));
        }
        self.position.check(0, self.position.get().counts[0], file.position());
        self.position.save_blocking();
        *status = Status::Open(Arc::clone(&file));
        Ok(file)
    }

    fn fail(&self, failed: &Arc<OpenFile>, why: &redb::Error) -> StoreError {
        let (error, mut status) = (explain(&self.path, why), self.status.lock());
        if matches!(&*status, Status::Open(file) if Arc::ptr_eq(file, failed)) {
            *status = match why {
                redb::Error::Io(why)
                    if matches!(why.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) =>
                {
                    Status::Closed
                }
                // Another request has the cause.
                redb::Error::PreviousIo => return error,
                _ => Status::Failed(StoreError::new(format!("{error}; restart the node"))),
            };
        }
        error
    }
}

impl FileTable {
    /// Like [`run`](Self::run), for work whose result must outlast the node.
    async fn run_attached<T: Send + 'static>(
        &self,
        work: impl FnOnce(&OpenFile) -> Result<T, redb::Error> + Send + 'static,
    ) -> Result<T, StoreError> {
        self.run(|file| file.if_attached(work)).await?.ok_or_else(|| {
            let path = self.location();
            StoreError::new(format!(
                "{path} was deleted or replaced; run `qmesh state export` before the node stops"
            ))
        })
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&OpenFile) -> Result<T, redb::Error> + Send + 'static,
    ) -> Result<T, StoreError> {
        let (shared, id) = (Arc::clone(&self.shared), self.id);
        let done = spawn_blocking(move || {
            let file = shared.file(id)?;
            work(&file).map_err(|why| shared.fail(&file, &why))
        });
        done.await.unwrap_or_else(|panic| {
            let error = StoreError::new(format!("{} may be damaged: {panic}", self.shared.path.display()));
            *self.shared.status.lock() = Status::Failed(error.clone());
            Err(error)
        })
    }
}

#[async_trait]
impl Table for FileTable {
    fn id(&self) -> u64 {
        self.id
    }

    fn location(&self) -> String {
        self.shared.path.display().to_string()
    }

    async fn commit(&self, operations: Vec<Operation>) -> Result<Vec<Applied>, StoreError> {
        if operations.iter().any(|it| matches!(it.action, Action::Write(..))) {
            let position = self.shared.position.clone();
            self.run_attached(move |file| {
                let applied = file.commit(operations)?;
                position.advance(0, file.position());
                position.save_blocking();
                Ok(applied)
            })
            .await
        } else {
            self.run(|file| file.commit(operations)).await
        }
    }

    async fn swap_owner(&self, expected: &str, new: &str) -> Result<Option<String>, StoreError> {
        let (expected, new) = (expected.to_owned(), new.to_owned());
        self.run_attached(move |file| file.swap_owner(&expected, new)).await.map(Some)
    }

    fn has_rollback(&self) -> bool {
        self.shared.position.get().has_rollback
    }

    fn clear_rollback(&self, is_accepted: bool) {
        self.shared.position.clear_rollback(is_accepted);
    }

    async fn read(&self, key: &str) -> Result<Option<Bytes>, StoreError> {
        let key = key.to_owned();
        self.run(move |file| file.tables().record(&key)).await
    }

    async fn reply(&self, key: &str, id: &str) -> Result<Option<Bytes>, StoreError> {
        let (key, id) = (key.to_owned(), id.to_owned());
        self.run(move |file| file.tables().reply(&key, &id)).await
    }

    async fn replies(
        &self,
        key: &str,
        ids: &[String],
        bytes_max: usize,
    ) -> Result<Vec<Option<Bytes>>, StoreError> {
        let key = key.to_owned();
        let ids = ids.to_vec();
        let truncate =
            move |reply: Bytes| reply.get(..bytes_max).map(Bytes::copy_from_slice).unwrap_or(reply);
        self.run(move |file| {
            let tables = file.tables();
            ids.iter().map(|id| Ok(tables.reply(&key, id)?.map(truncate))).collect()
        })
        .await
    }

    async fn rows(&self, key: &str, after: &str, limit: usize) -> Result<Vec<(String, Bytes)>, StoreError> {
        let (key, after) = (key.to_owned(), after.to_owned());
        self.run(move |file| file.tables().rows(&key, &after, limit)).await
    }

    async fn list(&self, after: &str, limit: usize) -> Result<Vec<Listed>, StoreError> {
        let after = after.to_owned();
        self.run(move |file| file.tables().list(&after, limit)).await
    }

    async fn build_index(&self) -> Result<bool, StoreError> {
        self.run(OpenFile::build_index).await
    }

    async fn find(&self, term: &str, after: &str, limit: usize) -> Result<Found, StoreError> {
        let (term, after) = (term.to_owned(), after.to_owned());
        self.run(move |file| file.tables().find(&term, &after, limit)).await
    }

    async fn due(
        &self,
        after: (u64, &str),
        until: u64,
        limit: usize,
    ) -> Result<Vec<(u64, String)>, StoreError> {
        let (time, key) = (after.0, after.1.to_owned());
        self.run(move |file| file.tables().due((time, &key), until, limit)).await
    }

    async fn expire(&self, now: u64, limit: usize) -> Result<usize, StoreError> {
        self.run(move |file| file.tables().expire(now, limit)).await
    }

    async fn export(&self, rows: &Sender<Row>) -> Result<(), StoreError> {
        let (sender, mut receiver) = mpsc::channel(16);
        let reading = self.run(move |file| file.export(&mut |row| sender.blocking_send(row).is_ok()));
        let sending = async {
            while let Some(row) = receiver.recv().await {
                rows.send(row).await.map_err(StoreError::new)?;
            }
            Ok(())
        };
        tokio::try_join!(biased; reading, sending).map(drop)
    }

    async fn import(&self, mut rows: Receiver<Row>) -> Result<(), StoreError> {
        let runtime = Handle::current();
        let imported = self.run_attached(move |file| file.import(&mut || runtime.block_on(rows.recv())));
        imported.await?.map_err(StoreError::new)
    }
}
