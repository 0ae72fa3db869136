//! The entities of durable services in PostgreSQL.
//!
//! Commits use the first lane of a [`Link`]. Reads use the second, so that they do not wait for a commit's sync.

mod backup;
mod columns;
mod commit;
mod counters;
mod owner;
mod replies;
mod schema;
mod statement;
mod terms;
#[cfg(test)]
#[cfg(unix)]
pub(super) mod tests;

use std::{path::Path, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::try_join_all;
use qmesh::{
    Receiver, Sender,
    durable::{Applied, Found, Listed, Operation, Place, Row, Store, StoreError, Table},
    server::TaskGroup,
};
use tokio_postgres::types::{ToSql, Type};

use self::{
    columns::{bigint, bytes, number, text},
    commit::Committer,
    replies::Lookups,
};
use super::{
    Postgres,
    connection::Parameter,
    failure::Failure,
    link::{Lane, Link, Options},
    shards::{self, Heartbeat},
};
use crate::{position::Position, sharded::Sharded};

/// How long opening and the periodic scans wait for a server. Their error tells `doctor` the cause of an outage.
const REPORTED_OUTAGE: Duration = Duration::from_secs(5);

const OPENING: Options = Options { outage_max: REPORTED_OUTAGE, ..Options::OPEN };
const LOOKUP: Options = Options { lane: Lane::Second, ..Options::READ };
const SCAN: Options = Options {
    outage_max: REPORTED_OUTAGE,
    settings: "SET LOCAL idle_in_transaction_session_timeout = '1s'",
    ..LOOKUP
};

const READ: &str = "SELECT record FROM qmesh_entities WHERE store = $1 AND key = $2";
const ROWS: &str = "
    SELECT id, content FROM qmesh_entity_rows WHERE store = $1 AND key = $2 AND id > $3 ORDER BY id LIMIT $4";
const LIST: &str = "
    SELECT key, octet_length(record)::bigint, due FROM qmesh_entities
    WHERE store = $1 AND key > $2 AND record IS NOT NULL ORDER BY key LIMIT $3";
const DUE: &str = "
    SELECT due, key FROM qmesh_entities
    WHERE store = $1 AND (due, key) > ($2, $3) AND due <= $4 ORDER BY due, key LIMIT $5";
/// Also renews this table's claims on entities without a record, and deletes those that crashed nodes have left.
const EXPIRE: &str = "
    WITH renewed AS (
        UPDATE qmesh_entities SET claimed = now() WHERE ctid = ANY (ARRAY(
            SELECT ctid FROM qmesh_entities WHERE store = $1 AND due = $4 AND claimed < now() - interval '12 hours'
            AND token BETWEEN $5 AND $6 LIMIT $3 FOR UPDATE SKIP LOCKED))
    ), claims AS (
        DELETE FROM qmesh_entities WHERE ctid = ANY (ARRAY(
            SELECT ctid FROM qmesh_entities WHERE store = $1 AND due = $4 AND claimed < now() - interval '1 day'
            AND token NOT BETWEEN $5 AND $6 LIMIT $3 FOR UPDATE SKIP LOCKED))
    ), replies AS (
        DELETE FROM qmesh_replies WHERE ctid = ANY (ARRAY(
            SELECT ctid FROM qmesh_replies WHERE store = $1 AND expires < $2 LIMIT $3 FOR UPDATE SKIP LOCKED))
        RETURNING 1
    ) SELECT count(*) FROM replies";

pub(super) struct PostgresTable {
    /// The id of the service's row in `qmesh_stores`.
    store: i64,
    link: Arc<Link>,
    committer: Committer,
    replies: Lookups,
    _heartbeat: Option<Heartbeat>,
}

#[async_trait]
impl Store for Postgres {
    async fn open(&self, place: Place<'_>) -> Result<Arc<dyn Table>, StoreError> {
        let (links, mut opening) = (self.new_links(), Vec::new());
        Box::pin(shards::open(&links, OPENING)).await?;
        for link in links {
            opening.push(async move {
                let table = PostgresTable::open(link, place.service, place.folder).await?;
                table.committer.counters.resume(&table.link).await.map(|()| table)
            });
        }
        let tables = try_join_all(opening).await?.into_iter();
        let mut tables = Vec::from_iter(tables.map(|table| Arc::new(table) as Arc<dyn Table>));
        Ok(if tables.len() == 1 { tables.remove(0) } else { Arc::new(Sharded::new(tables)) })
    }
}

impl Postgres {
    /// Creates the links of one service, one for each shard.
    fn new_links(&self) -> Vec<Arc<Link>> {
        let tasks = TaskGroup::default();
        let settings = self.databases.iter().map(|database| Arc::clone(&database.link.settings));
        settings.map(|settings| Arc::new(Link::new(settings, tasks.clone()))).collect()
    }
}

impl From<Failure> for StoreError {
    fn from(failure: Failure) -> Self {
        Self::new(format!("PostgreSQL: {failure}"))
    }
}

impl PostgresTable {
    async fn open(link: Arc<Link>, service: &str, folder: Option<&Path>) -> Result<Self, Failure> {
        let is_shard = link.settings.shard.is_some();
        let store =
            link.run(OPENING, |connection| async move {
                schema::open(&connection.client, service, is_shard).await
            })
            .await?;
        link.warn_if_unsafe();
        let position = Position::open(folder, store.cast_unsigned()).await;
        let (committer, replies) = (Committer::new(store, position), Lookups::new(store));
        Ok(Self { store, _heartbeat: Heartbeat::start(&link), link, committer, replies })
    }

    /// Runs a statement whose first parameter is the store.
    async fn query<T>(
        &self,
        options: Options,
        statement: &str,
        parameters: &[Parameter<'_>],
        read: fn(&tokio_postgres::Row) -> Result<T, tokio_postgres::Error>,
    ) -> Result<Vec<T>, StoreError> {
        let parameters = [&[(&self.store as &(dyn ToSql + Sync), Type::INT8)], parameters].concat();
        let rows = self.link.query(options, statement, &parameters).await?;
        Ok(rows.iter().map(read).collect::<Result<_, _>>().map_err(Failure::from)?)
    }
}

#[async_trait]
impl Table for PostgresTable {
    fn id(&self) -> u64 {
        self.store.cast_unsigned()
    }

    fn task_group(&self) -> Option<TaskGroup> {
        Some(self.link.tasks.clone())
    }

    fn has_asynchronous_standbys(&self) -> bool {
        self.link.has_asynchronous_standbys()
    }

    fn location(&self) -> String {
        self.link.settings.location()
    }

    async fn commit(&self, operations: Vec<Operation>) -> Result<Vec<Applied>, StoreError> {
        Ok(self.committer.run(&self.link, operations).await?)
    }

    async fn swap_owner(&self, expected: &str, new: &str) -> Result<Option<String>, StoreError> {
        self.replace_owner(expected, new).await.map(Some)
    }

    fn has_rollback(&self) -> bool {
        self.committer.counters.position.get().has_rollback
    }

    fn clear_rollback(&self, is_accepted: bool) {
        self.committer.counters.position.clear_rollback(is_accepted);
    }

    async fn read(&self, key: &str) -> Result<Option<Bytes>, StoreError> {
        Ok(self
            .query(LOOKUP, READ, &[(&key.as_bytes(), Type::BYTEA)], |row| bytes(row, 0))
            .await?
            .pop()
            .flatten())
    }

    async fn reply(&self, key: &str, id: &str) -> Result<Option<Bytes>, StoreError> {
        Ok(self.replies(key, &[id.to_owned()], usize::MAX).await?.pop().flatten())
    }

    async fn replies(
        &self,
        key: &str,
        ids: &[String],
        bytes_max: usize,
    ) -> Result<Vec<Option<Bytes>>, StoreError> {
        Ok(self.replies.get(&self.link, key, ids, bytes_max).await?)
    }

    async fn rows(&self, key: &str, after: &str, limit: usize) -> Result<Vec<(String, Bytes)>, StoreError> {
        let parameters: &[Parameter<'_>] = &[
            (&key.as_bytes(), Type::BYTEA),
            (&after.as_bytes(), Type::BYTEA),
            (&bigint(limit as u64), Type::INT8),
        ];
        self.query(LOOKUP, ROWS, parameters, |row| Ok((text(row, 0)?, bytes(row, 1)?.unwrap_or_default())))
            .await
    }

    async fn list(&self, after: &str, limit: usize) -> Result<Vec<Listed>, StoreError> {
        let parameters: &[Parameter<'_>] =
            &[(&after.as_bytes(), Type::BYTEA), (&bigint(limit as u64), Type::INT8)];
        let listed = |row: &_| {
            Ok(Listed { key: text(row, 0)?, bytes: number(row, 1)?.unwrap_or(0), due: number(row, 2)? })
        };
        self.query(LOOKUP, LIST, parameters, listed).await
    }

    async fn build_index(&self) -> Result<bool, StoreError> {
        Ok(self.add_terms().await?)
    }

    async fn find(&self, term: &str, after: &str, limit: usize) -> Result<Found, StoreError> {
        self.find_term(term, after, limit).await
    }

    async fn due(
        &self,
        after: (u64, &str),
        until: u64,
        limit: usize,
    ) -> Result<Vec<(u64, String)>, StoreError> {
        // The node scans each shard once a second, and does not wait for that elsewhere.
        Box::pin(self.committer.counters.check_after_writes(&self.link)).await?;
        let ([time, until, limit], key) = ([after.0, until, limit as u64].map(bigint), after.1.as_bytes());
        let parameters: &[Parameter<'_>] =
            &[(&time, Type::INT8), (&key, Type::BYTEA), (&until, Type::INT8), (&limit, Type::INT8)];
        self.query(SCAN, DUE, parameters, |row| Ok((number(row, 0)?.unwrap_or(0), text(row, 1)?))).await
    }

    async fn expire(&self, now: u64, limit: usize) -> Result<usize, StoreError> {
        let ([now, limit], own) = ([now, limit as u64].map(bigint), self.committer.tokens());
        let parameters: &[Parameter<'_>] = &[
            (&now, Type::INT8),
            (&limit, Type::INT8),
            (&statement::NO_RECORD, Type::INT8),
            (&own.start, Type::INT8),
            (&own.end, Type::INT8),
        ];
        let counts = self.query(SCAN, EXPIRE, parameters, |row| number(row, 0)).await?;
        Ok(usize::try_from(counts.into_iter().flatten().sum::<u64>()).unwrap_or(usize::MAX))
    }

    async fn export(&self, rows: &Sender<Row>) -> Result<(), StoreError> {
        // Another database would yield an empty backup.
        self.check_identity().await?;
        Ok(Box::pin(backup::export(self.link.sibling(), self.store, rows)).await?)
    }

    async fn import(&self, rows: Receiver<Row>) -> Result<(), StoreError> {
        Ok(Box::pin(backup::import(self.link.sibling(), self.store, rows)).await?)
    }
}
