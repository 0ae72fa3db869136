//! Transactions of mailboxes that commit exactly once, even if connections break and servers fail over.
//!
//! A session owns mailboxes under one random *holder* id, across any number of reconnections. Each
//! transaction first increments the session's counter in a row of `qmesh_mailboxes`. The row lock orders the
//! transaction after any transaction left over from a broken connection, and the counter reveals the outcome
//! of earlier transactions:
//!
//! | the count | means |
//! |---|---|
//! | includes a transaction whose COMMIT got no reply | it committed, and its result is valid |
//! | does not include it | it will never commit, and is retried |
//! | lacks a commit that was confirmed | the database lost commits, and the instance must reload it |
//!
//! Every transaction checks the store's identity, since a pooler can change the server behind a connection.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_postgres::{Client, Row, types::Type};

use super::{
    connection::{Connection, Parameter},
    failure::Failure,
    link::{Link, Options},
    tables,
};
use crate::mailbox::StoreError;

/// How long the counter of an idle session is guaranteed to exist, with a day's margin for differing clocks.
pub(super) const COUNTER_LIFETIME: Duration = Duration::from_hours(29 * 24);

/// Increments the session's counter. Returns the number of this transaction, and the identity of the store.
/// Both numbers are kept in the column `holder` of special rows. The counter stays for a month, so that the node can
/// still check it after a crash.
const INCREMENT_COUNTER: &str = "
    INSERT INTO qmesh_mailboxes AS counter VALUES ($1, $2, now() + interval '30 days')
    ON CONFLICT (name) DO UPDATE SET holder = counter.holder + 1, since = excluded.since
    RETURNING holder, (SELECT holder FROM qmesh_mailboxes WHERE name = $3)";

/// An open store.
pub(super) struct Session {
    /// The identity of the store.
    pub(super) id: u64,
    link: Arc<Link>,
    /// The random id of this session in `qmesh_mailboxes`.
    pub(super) holder: i64,
    /// The number of the last transaction whose commit was confirmed.
    pub(super) confirmed: i64,
    confirmed_at: Instant,
}

/// The result of a transaction whose COMMIT was sent.
struct Unconfirmed<T> {
    number: i64,
    result: T,
}

fn counter_of(holder: i64) -> String {
    format!("qmesh commits of {holder}")
}

// === impl Session ===

impl Session {
    /// Checks the tables. Their identity must match `known`.
    pub(super) async fn open(link: Arc<Link>, known: Option<u64>) -> Result<Self, StoreError> {
        let is_shard = link.settings.shard.is_some();
        let id = link
            .run(Options::OPEN, |connection| async move {
                tables::open(&connection.client, known, is_shard).await
            })
            .await?;
        Ok(Self { id, link, holder: rand::random(), confirmed: 0, confirmed_at: Instant::now() })
    }

    /// Commits one transaction. `read` determines its result without locks, and `write` makes its changes. Both
    /// may run several times.
    pub(super) async fn commit<T: Clone, R, W>(
        &mut self,
        is_synced: bool,
        read: impl Fn(Arc<Connection>) -> R,
        write: impl Fn(Arc<Connection>, &T) -> W,
    ) -> Result<T, StoreError>
    where
        R: Future<Output = Result<T, Failure>>,
        W: Future<Output = Result<(), Failure>>,
    {
        let (session, read, write, unconfirmed) =
            (&*self, &read, &write, &Mutex::new(None::<Unconfirmed<T>>));
        let attempt = |connection: Arc<Connection>| async move {
            let (number, result) =
                tokio::try_join!(biased; session.count(&connection.client), read(Arc::clone(&connection)))?;
            // If an earlier attempt did commit, this attempt's commit only makes the earlier commit durable.
            if let Some(earlier) = unconfirmed.lock().as_ref().filter(|earlier| earlier.number < number) {
                return Ok((number, earlier.result.clone()));
            }
            *unconfirmed.lock() = Some(Unconfirmed { number, result: result.clone() });
            write(connection, &result).await?;
            Ok((number, result))
        };
        let (number, result) = self.link.run(Options { is_synced, ..Options::WRITE }, attempt).await?;
        (self.confirmed, self.confirmed_at) = (number, Instant::now());
        Ok(result)
    }

    /// Runs a query that changes nothing, after `SET LOCAL` statements.
    pub(super) async fn query(
        &self,
        settings: &'static str,
        query: &str,
        parameters: &[Parameter<'_>],
    ) -> Result<Vec<Row>, Failure> {
        let attempt = |connection: Arc<Connection>| async move {
            let id = async {
                Ok(connection
                    .client
                    .query_typed_one(tables::HOLDER, &[(&tables::ID_ROW, Type::TEXT)])
                    .await?)
            };
            let (id, rows) = tokio::try_join!(biased; id, connection.commit_with(query, parameters))?;
            tables::check_id(id.try_get(0)?, Some(self.id)).map(|_| rows)
        };
        self.link.run(Options { settings, ..Options::READ }, attempt).await
    }

    /// Checks that the database has all commits of this session.
    pub(super) async fn check_commits(&mut self) -> Result<(), StoreError> {
        self.commit(true, |_| async { Ok(()) }, |_, ()| async { Ok(()) }).await
    }

    /// Returns the number of transactions that an earlier session has committed, unless its counter has expired.
    pub(super) async fn commits_of(&self, holder: i64) -> Result<Option<i64>, Failure> {
        let rows = self.query("", tables::HOLDER, &[(&counter_of(holder), Type::TEXT)]).await?;
        Ok(rows.first().map_or(Ok(None), |row| row.try_get(0))?)
    }

    /// Returns the number of the transaction that has begun.
    async fn count(&self, client: &Client) -> Result<i64, Failure> {
        let (counter, next) = (counter_of(self.holder), self.confirmed + 1);
        // The initial value of the counter, if its row is missing. After a long idle time the row may have
        // been deleted, so a missing row is then no evidence of lost commits.
        let first = if self.confirmed_at.elapsed() < COUNTER_LIFETIME { 1 } else { next };
        let parameters: [Parameter<'_>; 3] =
            [(&counter, Type::TEXT), (&first, Type::INT8), (&tables::ID_ROW, Type::TEXT)];
        let row = client.query_typed_one(INCREMENT_COUNTER, &parameters).await?;
        tables::check_id(row.try_get(1)?, Some(self.id))?;
        let number = row.try_get(0)?;
        if number < next {
            return Err(Failure::Permanent(format!(
                "the database has lost {} commits of this node, as after a restore, the promotion of an \
                 asynchronous standby, or a crash just after buffered sends; messages may be missing or redelivered",
                next - number
            )));
        }
        Ok(number)
    }
}
