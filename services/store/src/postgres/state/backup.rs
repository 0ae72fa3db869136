//! Exports and imports a service's rows, each on a connection of its own.

use std::{pin::pin, sync::Arc, time::Duration};

use futures_util::TryStreamExt as _;
use qmesh::{
    Receiver, Sender,
    durable::{Row, StoredReply},
};
use tokio::time::timeout;
use tokio_postgres::{Client, types::Type};

use super::{
    Parameter, bigint, bytes,
    commit::{Replies, Rows},
    number, text,
};
use crate::postgres::{connection::Connection, failure::Failure, settings::Settings};

/// Timeout for one step of an export or import. Deleting a large store is one step.
const BACKUP_STEP_TIMEOUT: Duration = Duration::from_mins(5);
/// The rows of an import are inserted in batches of this many bytes.
const IMPORT_BATCH_BYTES: usize = 1 << 20;

/// A single statement reads a single snapshot.
const EXPORT: &str = "
    SELECT key, NULL, due, record FROM qmesh_entities WHERE store = $1 AND record IS NOT NULL
    UNION ALL SELECT key, id, expires, reply FROM qmesh_replies WHERE store = $1
    UNION ALL SELECT key, id, NULL, content FROM qmesh_entity_rows WHERE store = $1";
/// The timeout frees the rows if the node stalls.
const BEGIN: &str = "
    BEGIN ISOLATION LEVEL READ COMMITTED;
    SET LOCAL idle_in_transaction_session_timeout = '60s';
    SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') <> 'remote_apply'";
const CLEAR: [&str; 4] = [
    "SELECT pg_advisory_xact_lock($1)",
    "DELETE FROM qmesh_entities WHERE store = $1",
    "DELETE FROM qmesh_replies WHERE store = $1",
    "DELETE FROM qmesh_entity_rows WHERE store = $1",
];
const INSERT: &str = "
    WITH entities AS (
        INSERT INTO qmesh_entities SELECT $1, key, 0, now(), record, due FROM unnest($2, $3, $4) AS new (key, record, due)
    ), entity_rows AS (
        INSERT INTO qmesh_entity_rows SELECT $1, new.* FROM unnest($9, $10, $11) AS new
    )
    INSERT INTO qmesh_replies SELECT $1, new.* FROM unnest($5, $6, $7, $8) AS new ON CONFLICT DO NOTHING";

async fn step<T>(work: impl Future<Output = Result<T, tokio_postgres::Error>>) -> Result<T, Failure> {
    Ok(timeout(BACKUP_STEP_TIMEOUT, work).await.map_err(|late| Failure::Transient(late.to_string()))??)
}

fn stopped(why: &qmesh::Failure) -> Failure {
    Failure::Permanent(why.detail().to_owned())
}

pub(super) async fn export(settings: &Arc<Settings>, store: i64, to: &Sender<Row>) -> Result<(), Failure> {
    let connection = Connection::open(settings).await?;
    let mut rows = pin!(step(connection.client.query_typed_raw(EXPORT, [(store, Type::INT8)])).await?);
    while let Some(row) = step(rows.try_next()).await? {
        let (key, time, content) = (text(&row, 0)?, number(&row, 2)?, bytes(&row, 3)?.unwrap_or_default());
        let row = match (bytes(&row, 1)?, time) {
            (None, _) => Row::Entity(key, content, time),
            (Some(_), Some(expires)) => {
                Row::Reply(key, StoredReply { id: text(&row, 1)?, expires, bytes: content })
            }
            (Some(_), None) => Row::OfEntity(key, text(&row, 1)?, content),
        };
        to.send(row).await.map_err(|why| stopped(&why))?;
    }
    Ok(())
}

/// An error closes the connection, which rolls the transaction back.
pub(super) async fn import(
    settings: &Arc<Settings>,
    store: i64,
    mut from: Receiver<Row>,
) -> Result<(), Failure> {
    let connection = Connection::open(settings).await?;
    let client = &*connection.client;
    step(client.batch_execute(BEGIN)).await?;
    for statement in CLEAR {
        step(client.query_typed(statement, &[(&store, Type::INT8)])).await?;
    }
    let (mut batch, mut size) = (Vec::new(), 0);
    while let Some(row) = from.recv().await.map_err(|why| stopped(&why))? {
        let (Row::Entity(key, bytes, _)
        | Row::Reply(key, StoredReply { bytes, .. })
        | Row::OfEntity(key, _, bytes)) = &row;
        size += size_of::<Row>() + key.len() + bytes.len();
        batch.push(row);
        if size >= IMPORT_BATCH_BYTES {
            insert(client, store, &std::mem::take(&mut batch)).await?;
            size = 0;
        }
    }
    insert(client, store, &batch).await?;
    step(client.batch_execute("COMMIT")).await?;
    connection.close().await;
    Ok(())
}

async fn insert(client: &Client, store: i64, rows: &[Row]) -> Result<(), Failure> {
    let (mut keys, mut records, mut dues, mut replies) = (vec![], vec![], vec![], Replies::default());
    let mut of_entities = Rows::default();
    for row in rows {
        match row {
            Row::Entity(key, record, due) => {
                keys.push(key.as_bytes());
                records.push(&record[..]);
                dues.push(due.map(bigint));
            }
            Row::Reply(key, reply) => replies.push(key, reply),
            Row::OfEntity(key, id, content) => of_entities.push(key, id, Some(content)),
        }
    }
    let entities: [Parameter<'_>; 4] = [
        (&store, Type::INT8),
        (&keys, Type::BYTEA_ARRAY),
        (&records, Type::BYTEA_ARRAY),
        (&dues, Type::INT8_ARRAY),
    ];
    let parameters = [&entities[..], &replies.parameters(), &of_entities.parameters()].concat();
    step(client.query_typed(INSERT, &parameters)).await.map(drop)
}
