//! Exports and imports a service's rows, each on a connection of its own.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::TryStreamExt as _;
use qmesh::{
    Receiver, Sender,
    durable::{Row, StoredReply},
};
use tokio::{sync::Mutex, time::timeout};
use tokio_postgres::types::Type;

use super::{
    columns::{bigint, bytes, number, text},
    counters::raise_floor,
};
use crate::postgres::{
    connection::Connection,
    failure::Failure,
    link::{Link, Options},
};

/// Timeout for one step of an export or import. Deleting a large store is one step.
const BACKUP_STEP_TIMEOUT: Duration = Duration::from_mins(5);
/// The rows of an import are inserted in batches of this many bytes.
const IMPORT_BATCH_BYTES: usize = 256 << 10;
/// An import sends a batch at least this often, even an empty one, to show that its node runs.
const IMPORT_HEARTBEAT: Duration = Duration::from_millis(500);

/// An export locks no rows, so it may wait for its reader.
const EXPORTING: &str = "
    SET LOCAL statement_timeout = 0; SET LOCAL tcp_user_timeout = 0;
    SET LOCAL idle_in_transaction_session_timeout = '1h'";
/// A single statement reads a single snapshot.
const EXPORT: &str = "
    SELECT key, NULL, due, record FROM qmesh_entities WHERE store = $1 AND record IS NOT NULL
    UNION ALL SELECT key, id, expires, reply FROM qmesh_replies WHERE store = $1
    UNION ALL SELECT key, id, NULL, content FROM qmesh_entity_rows WHERE store = $1";
/// An import excludes all commits, so the server ends it if its node stalls. That timeout does not run while
/// the server waits for the parameters of a statement, so an import uses literals.
const IMPORTING: &str =
    "SET LOCAL statement_timeout = '5min'; SET LOCAL idle_in_transaction_session_timeout = '4s'";
const TABLES: [&str; 3] = ["qmesh_entities", "qmesh_replies", "qmesh_entity_rows"];

/// The `VALUES` lists of an import's next batch, in the order of [`TABLES`].
#[derive(Default)]
struct Batch([String; 3]);

pub(super) async fn export(link: Link, store: i64, to: &Sender<Row>) -> Result<(), Failure> {
    let has_begun = &AtomicBool::new(false);
    // Commits wait while the exports of shards start.
    let outage_max = if link.settings.shard.is_some() { Duration::ZERO } else { Options::WRITE.outage_max };
    stream(
        link,
        Options { settings: EXPORTING, outage_max, ..Options::WRITE },
        has_begun,
        |connection| async move {
            let mut rows =
                pin!(step(connection.client.query_typed_raw(EXPORT, [(store, Type::INT8)])).await?);
            while let Some(row) = step(rows.try_next()).await? {
                let (key, time, content) =
                    (text(&row, 0)?, number(&row, 2)?, bytes(&row, 3)?.unwrap_or_default());
                let row = match (bytes(&row, 1)?, time) {
                    (None, _) => Row::Entity(key, content, time),
                    (Some(_), Some(expires)) => {
                        Row::Reply(key, StoredReply { id: text(&row, 1)?, expires, bytes: content })
                    }
                    (Some(_), None) => Row::OfEntity(key, text(&row, 1)?, content),
                };
                has_begun.store(true, Relaxed);
                to.send(row).await.map_err(|why| stopped(&why))?;
            }
            Ok(())
        },
    )
    .await
}

pub(super) async fn import(link: Link, store: i64, from: Receiver<Row>) -> Result<(), Failure> {
    let (has_begun, from) = (&AtomicBool::new(false), &Mutex::new(from));
    let deletions = TABLES.map(|table| format!("DELETE FROM {table} WHERE store = {store};")).concat();
    // The import replaces all earlier commits, so the database need not have them.
    let excuse = raise_floor(store, "true");
    let clear =
        &format!("SELECT pg_advisory_xact_lock({store}); {deletions} {excuse}; SET LOCAL lock_timeout = 0");
    stream(link, Options { settings: IMPORTING, ..Options::WRITE }, has_begun, |connection| async move {
        step(connection.client.batch_execute(clear)).await?;
        has_begun.store(true, Relaxed);
        let (mut from, mut is_complete) = (from.lock().await, false);
        while !is_complete {
            let mut batch = Batch::default();
            is_complete =
                timeout(IMPORT_HEARTBEAT, batch.fill(store, &mut from)).await.unwrap_or(Ok(false))?;
            step(connection.client.batch_execute(&batch.statements())).await?;
        }
        Ok(())
    })
    .await
}

/// Runs a transaction that can be retried only until its stream `has_begun`.
async fn stream<F: Future<Output = Result<(), Failure>>>(
    link: Link,
    options: Options,
    has_begun: &AtomicBool,
    work: impl Fn(Arc<Connection>) -> F,
) -> Result<(), Failure> {
    let work = &work;
    link.run(Options { is_timed: false, ..options }, |connection| async move {
        let committed = async {
            work(Arc::clone(&connection)).await?;
            step(connection.commit()).await
        };
        committed
            .await
            .map_err(|why| if has_begun.load(Relaxed) { Failure::Permanent(why.to_string()) } else { why })
    })
    .await?;
    link.close().await;
    Ok(())
}

async fn step<T, E: Into<Failure>>(work: impl Future<Output = Result<T, E>>) -> Result<T, Failure> {
    timeout(BACKUP_STEP_TIMEOUT, work)
        .await
        .map_err(|late| Failure::Busy(late.to_string()))?
        .map_err(Into::into)
}

fn stopped(why: &qmesh::Failure) -> Failure {
    Failure::Permanent(why.detail().to_owned())
}

fn literal(bytes: impl AsRef<[u8]>) -> String {
    format!(r"E'\\x{}'", data_encoding::HEXLOWER.encode(bytes.as_ref()))
}

// === impl Batch ===

impl Batch {
    /// Adds rows until the batch is full. Returns whether the stream has ended. Cancel safe.
    async fn fill(&mut self, store: i64, from: &mut Receiver<Row>) -> Result<bool, Failure> {
        while self.0.iter().map(String::len).sum::<usize>() < IMPORT_BATCH_BYTES {
            let [entities, replies, rows] = &mut self.0;
            let (list, key, rest) = match from.recv().await.map_err(|why| stopped(&why))? {
                None => return Ok(true),
                Some(Row::Entity(key, record, due)) => {
                    let due = due.map_or_else(|| "NULL".to_owned(), |due| bigint(due).to_string());
                    (entities, key, format!("0, now(), {}, {due}", literal(record)))
                }
                Some(Row::Reply(key, StoredReply { id, expires, bytes })) => {
                    (replies, key, format!("{}, {}, {}", literal(id), bigint(expires), literal(bytes)))
                }
                Some(Row::OfEntity(key, id, content)) => {
                    (rows, key, format!("{}, {}", literal(id), literal(content)))
                }
            };
            list.push_str(&format!("({store}, {}, {rest}),", literal(key)));
        }
        Ok(false)
    }

    fn statements(&self) -> String {
        let insert = |(table, list): (&str, &String)| {
            let conflicts = if table == "qmesh_replies" { "ON CONFLICT DO NOTHING" } else { "" };
            Some(format!("INSERT INTO {table} VALUES {} {conflicts};", list.strip_suffix(',')?))
        };
        TABLES.into_iter().zip(&self.0).filter_map(insert).collect()
    }
}
