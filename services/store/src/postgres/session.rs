//! Transactions that commit exactly once, even if connections break and servers fail over.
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
//! Every transaction checks the counter and the store's identity, since a pooler can change the server behind
//! a connection. For the same reason, no setting, lock or prepared statement outlives a transaction.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::{
    Client,
    types::{ToSql, Type},
};

use super::{connection::Connection, failure::Failure, settings::Settings, tables};
use crate::mailbox::StoreError;

/// Timeout for one transaction. After it, the node reconnects.
pub(super) const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a transaction is retried after its first failure. After this time, the service restarts.
const OUTAGE_MAX: Duration = Duration::from_secs(30);
/// The first retry is immediate. After that, the backoff starts at this value and doubles.
const FIRST_BACKOFF: Duration = Duration::from_millis(25);
/// Maximum backoff between attempts of a transaction.
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// How long the counter of an idle session is guaranteed to exist. It is deleted after an hour.
const COUNTER_LIFETIME: Duration = Duration::from_secs(50 * 60);

/// Starts a transaction. Each statement must see what was committed while the previous statement waited for a
/// lock. The timeout frees the mailboxes of an instance that stalls in a transaction.
const BEGIN: &str = "
    BEGIN ISOLATION LEVEL READ COMMITTED;
    SET LOCAL idle_in_transaction_session_timeout = '10s'";
/// Makes the commit synchronous. It keeps `remote_apply`, the only setting that is stronger than `on`.
const SYNCED: &str = "SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') <> 'remote_apply'";
/// Makes the commit asynchronous. If a crash loses the commit, the counter reveals it.
const BUFFERED: &str = "SET LOCAL synchronous_commit = off";
/// Increments the session's counter. Returns the number of this transaction, and the identity of the store.
/// Both numbers are kept in the column `holder` of special rows.
const INCREMENT_COUNTER: &str = "
    INSERT INTO qmesh_mailboxes AS counter VALUES ($1, $2, now())
    ON CONFLICT (name) DO UPDATE SET holder = counter.holder + 1, since = now()
    RETURNING holder, (SELECT holder FROM qmesh_mailboxes WHERE name = $3)";

/// An open store.
pub(super) struct Session {
    /// The identity of the store.
    pub(super) id: u64,
    settings: Arc<Settings>,
    /// The random id of this session in `qmesh_mailboxes`.
    holder: i64,
    /// The number of the last transaction whose commit was confirmed.
    confirmed: i64,
    confirmed_at: Instant,
    /// A transaction takes the connection and puts it back after committing, so a failed or cancelled
    /// transaction closes it.
    connection: Option<Connection>,
}

/// The result of a transaction whose COMMIT was sent.
struct Unconfirmed<T> {
    number: i64,
    result: T,
}

async fn with_timeout<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let timed_out =
        |_late| Failure::Transient(format!("no answer within {} s", TRANSACTION_TIMEOUT.as_secs()));
    timeout(TRANSACTION_TIMEOUT, work).await.map_err(timed_out)?
}

// === impl Session ===

impl Session {
    /// Connects once and checks the tables. Their identity must match `known`.
    pub(super) async fn open(settings: Arc<Settings>, known: Option<u64>) -> Result<Self, StoreError> {
        let connection = Connection::open(&settings).await?;
        let id = with_timeout(async {
            connection.client.batch_execute(&format!("{BEGIN}; {SYNCED}")).await?;
            let id = tables::open(&connection.client, known).await?;
            connection.client.batch_execute("COMMIT").await?;
            Ok(id)
        });
        let id = id.await?;
        Ok(Self {
            id,
            settings,
            holder: rand::random(),
            confirmed: 0,
            confirmed_at: Instant::now(),
            connection: Some(connection),
        })
    }

    /// Commits one transaction with `work`, which gets the client and the holder, and may run several times.
    pub(super) async fn commit<T, F>(
        &mut self,
        is_synced: bool,
        work: impl Fn(Arc<Client>, i64) -> F,
    ) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, tokio_postgres::Error>>,
    {
        let (mut unconfirmed, mut failed_at, mut backoff) = (None, None, Duration::ZERO);
        loop {
            let why = match Box::pin(self.attempt(is_synced, &work, &mut unconfirmed)).await {
                Ok(result) => {
                    if backoff > FIRST_BACKOFF {
                        tracing::info!("PostgreSQL is back");
                    }
                    return Ok(result);
                }
                Err(Failure::Transient(why)) => why,
                Err(failure) => return Err(failure.into()),
            };
            if failed_at.get_or_insert_with(Instant::now).elapsed() >= OUTAGE_MAX {
                return Err(
                    Failure::Transient(format!("unavailable for {} s: {why}", OUTAGE_MAX.as_secs())).into()
                );
            }
            // Warn only on the second failure. One is routine, since servers and poolers close idle
            // connections.
            if backoff == FIRST_BACKOFF {
                tracing::warn!(%why, "PostgreSQL is unavailable; reconnecting");
            } else {
                tracing::debug!(%why, "reconnecting to PostgreSQL");
            }
            sleep(backoff).await;
            backoff = (backoff * 2).clamp(FIRST_BACKOFF, BACKOFF_MAX);
        }
    }

    /// Checks that the database has all commits of a session that has ended.
    pub(super) async fn check_commits(mut self) -> Result<(), StoreError> {
        self.commit(true, |_, _| async { Ok(()) }).await?;
        self.close().await;
        Ok(())
    }

    /// Closes the connection gracefully.
    pub(super) async fn close(self) {
        if let Some(connection) = self.connection {
            connection.close().await;
        }
    }

    async fn attempt<T, F>(
        &mut self,
        is_synced: bool,
        work: &impl Fn(Arc<Client>, i64) -> F,
        unconfirmed: &mut Option<Unconfirmed<T>>,
    ) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, tokio_postgres::Error>>,
    {
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => Connection::open(&self.settings).await?,
        };
        let number = with_timeout(async {
            let number = self.begin(&connection.client, is_synced).await?;
            // Run the work unless the earlier attempt committed. If the earlier attempt did commit, this
            // attempt's commit only makes the earlier commit durable.
            if unconfirmed.as_ref().is_none_or(|earlier| earlier.number >= number) {
                *unconfirmed = None;
                let result = work(Arc::clone(&connection.client), self.holder).await?;
                *unconfirmed = Some(Unconfirmed { number, result });
            }
            connection.client.batch_execute("COMMIT").await?;
            Ok(number)
        });
        (self.confirmed, self.confirmed_at) = (number.await?, Instant::now());
        self.connection = Some(connection);
        Ok(unconfirmed.take().expect("a result is stored before its commit").result)
    }

    /// Begins a transaction, and returns its number.
    async fn begin(&self, client: &Client, is_synced: bool) -> Result<i64, Failure> {
        let (counter, next) = (format!("qmesh commits of {}", self.holder), self.confirmed + 1);
        // The initial value of the counter, if its row is missing. After a long idle time the row may have
        // been deleted, so a missing row is then no evidence of lost commits.
        let first = if self.confirmed_at.elapsed() < COUNTER_LIFETIME { 1 } else { next };
        let parameters: [(&(dyn ToSql + Sync), Type); 3] =
            [(&counter, Type::TEXT), (&first, Type::INT8), (&tables::ID_ROW, Type::TEXT)];
        let begin = format!("{BEGIN}; {}", if is_synced { SYNCED } else { BUFFERED });
        let ((), row) = tokio::try_join!(
            biased;
            client.batch_execute(&begin),
            client.query_typed_one(INCREMENT_COUNTER, &parameters)
        )?;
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
