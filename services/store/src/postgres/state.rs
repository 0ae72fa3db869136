//! The entities of durable services in PostgreSQL.
//!
//! A commit is one statement outside a transaction block, so a paused node never holds a lock. It is not
//! retried if its outcome is unknown: the entities are claimed again, which fences a statement that is still
//! in flight.

mod backup;
mod commit;
mod link;
mod owner;
mod schema;
#[cfg(test)]
#[cfg(unix)]
mod tests;

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use qmesh::{
    Receiver, Sender,
    durable::{Applied, Listed, Operation, Place, Row, Store, StoreError, Table},
};
use tokio_postgres::types::{ToSql, Type};

use self::link::{Link, Parameter};
use super::{Postgres, failure::Failure, settings::Settings};

const READ: &str = "SELECT record FROM qmesh_entities WHERE store = $1 AND key = $2";
const REPLY: &str = "SELECT reply FROM qmesh_replies WHERE store = $1 AND key = $2 AND id = $3";
const ROWS: &str = "
    SELECT id, content FROM qmesh_entity_rows WHERE store = $1 AND key = $2 AND id > $3 ORDER BY id LIMIT $4";
const LIST: &str = "
    SELECT key, octet_length(record)::bigint, due FROM qmesh_entities
    WHERE store = $1 AND key > $2 AND record IS NOT NULL ORDER BY key LIMIT $3";
const DUE: &str = "
    SELECT due, key FROM qmesh_entities
    WHERE store = $1 AND (due, key) > ($2, $3) AND due <= $4 ORDER BY due, key LIMIT $5";
/// Also deletes the claims of crashed nodes on entities that were never stored.
const EXPIRE: &str = "
    WITH claims AS (
        DELETE FROM qmesh_entities WHERE ctid = ANY (ARRAY(
            SELECT ctid FROM qmesh_entities WHERE store = $1 AND due = $4 AND claimed < now() - interval '1 day'
            LIMIT $3 FOR UPDATE SKIP LOCKED))
    ), replies AS (
        DELETE FROM qmesh_replies WHERE ctid = ANY (ARRAY(
            SELECT ctid FROM qmesh_replies WHERE store = $1 AND expires < $2 LIMIT $3 FOR UPDATE SKIP LOCKED))
        RETURNING 1
    ) SELECT count(*) FROM replies";

struct PostgresTable {
    /// The id of the service's row in `qmesh_stores`.
    store: i64,
    settings: Arc<Settings>,
    writer: Link,
    /// A second connection, so that reads do not wait for a commit's sync.
    reader: Link,
}

#[async_trait]
impl Store for Postgres {
    async fn open(&self, place: Place<'_>) -> Result<Arc<dyn Table>, StoreError> {
        Ok(Arc::new(PostgresTable::open(Arc::clone(&self.settings), place.service).await?))
    }
}

impl From<Failure> for StoreError {
    fn from(failure: Failure) -> Self {
        Self::new(format!("PostgreSQL: {failure}"))
    }
}

const fn bigint(number: u64) -> i64 {
    if number > i64::MAX as u64 { i64::MAX } else { number.cast_signed() }
}

/// Keys are `bytea`, because `text` rejects a zero byte.
fn text(row: &tokio_postgres::Row, column: usize) -> Result<String, tokio_postgres::Error> {
    Ok(String::from_utf8_lossy(row.try_get(column)?).into_owned())
}

fn bytes(row: &tokio_postgres::Row, column: usize) -> Result<Option<Bytes>, tokio_postgres::Error> {
    Ok(row.try_get::<_, Option<&[u8]>>(column)?.map(Bytes::copy_from_slice))
}

fn number(row: &tokio_postgres::Row, column: usize) -> Result<Option<u64>, tokio_postgres::Error> {
    Ok(row.try_get::<_, Option<i64>>(column)?.map(i64::cast_unsigned))
}

impl PostgresTable {
    async fn open(settings: Arc<Settings>, service: &str) -> Result<Self, Failure> {
        let [writer, reader] = [(); 2].map(|()| Link::new(Arc::clone(&settings)));
        let store = writer.run(|client| async move { schema::open(&client, service).await }).await?;
        settings.warn_if_unverified();
        Ok(Self { store, settings, writer, reader })
    }

    /// Runs a statement whose first parameter is the store.
    async fn query<T>(
        &self,
        statement: &str,
        parameters: &[Parameter<'_>],
        read: fn(&tokio_postgres::Row) -> Result<T, tokio_postgres::Error>,
    ) -> Result<Vec<T>, StoreError> {
        let parameters = [&[(&self.store as &(dyn ToSql + Sync), Type::INT8)], parameters].concat();
        let rows = self.reader.query(statement, &parameters).await?;
        Ok(rows.iter().map(read).collect::<Result<_, _>>().map_err(Failure::from)?)
    }
}

#[async_trait]
impl Table for PostgresTable {
    fn id(&self) -> u64 {
        self.store.cast_unsigned()
    }

    fn location(&self) -> String {
        let hosts: Vec<_> =
            self.settings.hosts.iter().map(|host| format!("{}:{}", host.name, host.port)).collect();
        format!("postgres://{}/{}", hosts.join(","), self.settings.config.get_dbname().unwrap_or_default())
    }

    async fn commit(&self, operations: Vec<Operation>) -> Result<Vec<Applied>, StoreError> {
        let before = self.writer.connections();
        let results = commit::run(&self.writer, self.store, &operations).await;
        // After a failover, the old primary may still answer reads, but lacks the new replies.
        if self.writer.connections() != before {
            self.reader.disconnect().await;
        }
        Ok(results?)
    }

    async fn swap_owner(&self, expected: &str, new: &str) -> Result<Option<String>, StoreError> {
        self.replace_owner(expected, new).await.map(Some)
    }

    async fn read(&self, key: &str) -> Result<Option<Bytes>, StoreError> {
        Ok(self.query(READ, &[(&key.as_bytes(), Type::BYTEA)], |row| bytes(row, 0)).await?.pop().flatten())
    }

    async fn reply(&self, key: &str, id: &str) -> Result<Option<Bytes>, StoreError> {
        let parameters: &[Parameter<'_>] = &[(&key.as_bytes(), Type::BYTEA), (&id.as_bytes(), Type::BYTEA)];
        Ok(self.query(REPLY, parameters, |row| bytes(row, 0)).await?.pop().flatten())
    }

    async fn rows(&self, key: &str, after: &str, limit: usize) -> Result<Vec<(String, Bytes)>, StoreError> {
        let parameters: &[Parameter<'_>] = &[
            (&key.as_bytes(), Type::BYTEA),
            (&after.as_bytes(), Type::BYTEA),
            (&bigint(limit as u64), Type::INT8),
        ];
        self.query(ROWS, parameters, |row| Ok((text(row, 0)?, bytes(row, 1)?.unwrap_or_default()))).await
    }

    async fn list(&self, after: &str, limit: usize) -> Result<Vec<Listed>, StoreError> {
        let parameters: &[Parameter<'_>] =
            &[(&after.as_bytes(), Type::BYTEA), (&bigint(limit as u64), Type::INT8)];
        let listed = |row: &_| {
            Ok(Listed { key: text(row, 0)?, bytes: number(row, 1)?.unwrap_or(0), due: number(row, 2)? })
        };
        self.query(LIST, parameters, listed).await
    }

    async fn due(
        &self,
        after: (u64, &str),
        until: u64,
        limit: usize,
    ) -> Result<Vec<(u64, String)>, StoreError> {
        let ([time, until, limit], key) = ([after.0, until, limit as u64].map(bigint), after.1.as_bytes());
        let parameters: &[Parameter<'_>] =
            &[(&time, Type::INT8), (&key, Type::BYTEA), (&until, Type::INT8), (&limit, Type::INT8)];
        self.query(DUE, parameters, |row| Ok((number(row, 0)?.unwrap_or(0), text(row, 1)?))).await
    }

    async fn expire(&self, now: u64, limit: usize) -> Result<usize, StoreError> {
        let [now, limit] = [now, limit as u64].map(bigint);
        let parameters: &[Parameter<'_>] =
            &[(&now, Type::INT8), (&limit, Type::INT8), (&commit::NO_RECORD, Type::INT8)];
        let counts = self.query(EXPIRE, parameters, |row| number(row, 0)).await?;
        Ok(usize::try_from(counts.into_iter().flatten().sum::<u64>()).unwrap_or(usize::MAX))
    }

    async fn export(&self, rows: &Sender<Row>) -> Result<(), StoreError> {
        // Another database would yield an empty backup.
        self.check_identity().await?;
        Ok(Box::pin(backup::export(&self.settings, self.store, rows)).await?)
    }

    async fn import(&self, rows: Receiver<Row>) -> Result<(), StoreError> {
        Ok(Box::pin(backup::import(&self.settings, self.store, rows)).await?)
    }
}
