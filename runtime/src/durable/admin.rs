//! `state.SERVICE`: the companion through which `qmesh state` inspects and changes a durable service's store.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock, atomic::Ordering::Relaxed},
    time::Duration,
};

use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{
    backup::{Backup, Line},
    record::Record,
    service::Service,
    store::{Action, Applied, Listed, Row, StoreError, Table, Write},
};
use crate::{
    call::{
        Failure, Reason,
        stream::{Receiver, Sender, stream},
    },
    codec::{Codec, Json},
    contract::{Code, Status},
    service::{AnyServer, Context},
};

/// Maximum entities in one page of a list.
const LISTED_MAX: usize = 1000;
/// An import or export is aborted if its client stalls for this long, because it holds a transaction.
const BACKUP_STALL_MAX: Duration = Duration::from_secs(30);
/// The rows between a store and a backup's stream.
const BUFFERED_ROWS: usize = 16;

/// The stored entities of a durable service. It accepts only callers with a certificate that are connected to
/// its node.
#[qmesh::service(name = "qmesh.State")]
trait StateAdmin {
    /// Lists up to 1000 entities whose keys follow `after`.
    #[idempotent]
    async fn list(&self, cx: &Context, after: Option<String>) -> Result<Vec<Listed>, Status>;
    /// Returns the stored record of an entity, without activating it.
    #[idempotent]
    async fn show(&self, cx: &Context, key: String) -> Result<Shown, Status>;
    /// Deletes the state, rows, reminders and outbox of an entity.
    async fn delete(&self, cx: &Context, key: String) -> Result<(), Status>;
    /// Streams one snapshot of the store.
    async fn export(&self, cx: &Context) -> Result<Receiver<Line>, Status>;
    /// Restores an export atomically, and returns its number of entities. Existing ones need `replace`.
    async fn import(&self, cx: &Context, replace: bool, lines: Receiver<Line>) -> Result<u64, Status>;
}

#[derive(Debug, Serialize, Deserialize)]
struct Shown {
    key: String,
    version: Option<u32>,
    state: Option<Json>,
    /// The due times in Unix milliseconds.
    reminders: BTreeMap<String, u64>,
    /// The receivers of the calls in the outbox.
    outbox: Vec<String>,
}

struct Admin(Arc<OnceLock<Arc<Service>>>);

/// The name of the companion of the service `main`.
pub(super) fn name(main: &str) -> String {
    format!("state.{main}")
}

pub(super) fn server(
    main: &str,
    service: Arc<OnceLock<Arc<Service>>>,
    store_id: Arc<OnceLock<String>>,
) -> Box<dyn AnyServer> {
    Box::new(
        StateAdminServer::new(move || Admin(Arc::clone(&service))).named(name(main)).late_version(store_id),
    )
}

fn unavailable(why: impl std::fmt::Display) -> Status {
    Status::new(Code::Unavailable, why.to_string())
}

fn not_stored(key: &str) -> Status {
    Status::new(Code::NotFound, format!("no entity {key:?} is stored"))
}

impl Admin {
    fn open(&self, cx: &Context) -> Result<(&Arc<Service>, Arc<dyn Table>), Status> {
        if cx.caller().identity().is_none() || cx.on_behalf_of().is_some() {
            let why = "stored state needs a certificate and a direct connection; use `qmesh state`";
            return Err(Status::new(Code::PermissionDenied, why));
        }
        let service = self.0.get().ok_or_else(|| unavailable("the service has not started"))?;
        Ok((service, service.table().map_err(|failure| unavailable(failure.detail()))?))
    }
}

impl StateAdmin for Admin {
    async fn list(&self, cx: &Context, after: Option<String>) -> Result<Vec<Listed>, Status> {
        self.open(cx)?.1.list(&after.unwrap_or_default(), LISTED_MAX).await.map_err(unavailable)
    }

    async fn show(&self, cx: &Context, key: String) -> Result<Shown, Status> {
        let bytes =
            self.open(cx)?.1.read(&key).await.map_err(unavailable)?.ok_or_else(|| not_stored(&key))?;
        let Record { version, state, reminders, outbox } =
            Record::decode(&bytes).map_err(|why| Status::new(Code::DataLoss, why))?;
        let state = state.map(|state| Json::transcode(Codec::Exact, &state)).transpose().map_err(|why| {
            Status::new(Code::Unimplemented, format!("JSON cannot represent this state: {why}"))
        })?;
        Ok(Shown {
            key,
            version: state.is_some().then_some(version),
            state,
            reminders: reminders.into_iter().map(|(name, reminder)| (name, reminder.due)).collect(),
            outbox: outbox.iter().map(|delivery| delivery.call.to_string()).collect(),
        })
    }

    async fn delete(&self, cx: &Context, key: String) -> Result<(), Status> {
        let ((service, table), key) = (self.open(cx)?, Arc::<str>::from(key));
        table.read(&key).await.map_err(unavailable)?.ok_or_else(|| not_stored(&key))?;
        let busy = || Status::new(Code::Aborted, "the entity was activated during the deletion; try again");
        let Applied::Claimed(token, _) = service.queue.run(&key, Action::Claim).await.map_err(unavailable)?
        else {
            return Err(busy());
        };
        service.edits.fetch_add(1, Relaxed);
        let deleted =
            service.queue.run(&key, Action::Write(token, Write { clears_rows: true, ..Write::default() }));
        drop(service.queue.run(&key, Action::Release(token)));
        (deleted.await.map_err(unavailable)? == Applied::Done).then_some(()).ok_or_else(busy)?;
        service.status.set_unreadable(&key, None);
        let (service, key, caller) = (&*service.name, &*key, cx.caller().name());
        tracing::info!(target: "qmesh::durable", service, key, caller, "an entity was deleted");
        Ok(())
    }

    async fn export(&self, cx: &Context) -> Result<Receiver<Line>, Status> {
        let ((service, table), (lines, receiver)) = (self.open(cx)?, stream(BUFFERED_ROWS));
        let name = Arc::clone(&service.name);
        cx.spawn(async move {
            match export(&*table, &name, &lines).await {
                Ok(()) => lines.finish(),
                Err(why) => lines.fail(Failure::unknown(Reason::Unavailable, why.to_string())),
            }
        });
        Ok(receiver)
    }

    async fn import(&self, cx: &Context, replace: bool, lines: Receiver<Line>) -> Result<u64, Status> {
        let (service, table) = self.open(cx)?;
        if !replace && !table.list("", 1).await.map_err(unavailable)?.is_empty() {
            let why = "the store has entities; `--replace` deletes all of them";
            return Err(Status::new(Code::FailedPrecondition, why));
        }
        let (rows, receiver) = stream(BUFFERED_ROWS);
        let reading = async {
            let read = read_backup(lines, &service.name, &rows).await;
            match &read {
                Ok(_) => rows.finish(),
                Err(why) => rows.fail(Failure::unknown(Reason::BadArguments, why.clone())),
            }
            read
        };
        let entities = match tokio::join!(biased; reading, table.import(receiver)) {
            (Err(why), _) => {
                return Err(Status::new(Code::InvalidArgument, format!("nothing was imported: {why}")));
            }
            (Ok(entities), stored) => stored.map(|()| entities).map_err(unavailable)?,
        };
        service.edits.fetch_add(1, Relaxed);
        service.status.update(|report| report.unreadable.clear());
        let (service, caller) = (&*service.name, cx.caller().name());
        tracing::info!(target: "qmesh::durable", service, entities, caller, "a backup was imported");
        Ok(entities)
    }
}

async fn export(table: &dyn Table, service: &str, lines: &Sender<Line>) -> Result<(), StoreError> {
    let send = async |line| {
        let sent = timeout(BACKUP_STALL_MAX, lines.send(line)).await;
        sent.map_err(|_late| StoreError::new("the client has stalled"))?.map_err(StoreError::new)
    };
    let ((rows, mut receiver), mut backup) = (stream(BUFFERED_ROWS), Backup::default());
    send(Backup::header(service)).await?;
    let reading = async { table.export(&rows).await.map(|()| rows.finish()) };
    let writing = async {
        while let Some(row) = receiver.recv().await.map_err(StoreError::new)? {
            for line in backup.write(row) {
                send(line).await?;
            }
        }
        Ok(())
    };
    tokio::try_join!(biased; reading, writing)?;
    send(backup.trailer()).await
}

/// Sends the rows of a backup, and returns its number of entities. It stops early if the store has failed.
async fn read_backup(mut lines: Receiver<Line>, service: &str, rows: &Sender<Row>) -> Result<u64, String> {
    let mut backup = Backup::default();
    loop {
        let line = timeout(BACKUP_STALL_MAX, lines.recv()).await.map_err(|_late| "the client has stalled")?;
        let Some(line) = line.map_err(|failure| failure.detail().to_owned())? else {
            return backup
                .is_complete
                .then_some(backup.entities)
                .ok_or_else(|| "the backup is truncated".to_owned());
        };
        if let Some(row) = backup.read(line, service)?
            && rows.send(row).await.is_err()
        {
            return Ok(backup.entities);
        }
    }
}
