//! Transactions that commit once, also if connections break and servers change.
//!
//! A session is one holder of mailboxes, on as many connections as it takes. Each of its transactions first counts
//! itself in a row of `qmesh_mailboxes`. The lock of that row puts it behind what is left of a broken connection,
//! and the count tells what became of the earlier transactions:
//!
//! | the count | means |
//! |---|---|
//! | includes a transaction whose COMMIT got no answer | it has committed, and its result holds |
//! | does not include it | it never will, and is repeated |
//! | lacks a commit that was confirmed | the database went back in time, and the instance has to read it anew |
//!
//! Each transaction checks all this and the identity of the store, since a pooler can change the server behind a
//! connection. For the same reason nothing outlives a transaction: no setting, lock or prepared statement.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::{
    Client,
    types::{ToSql, Type},
};

use super::{connection::Connection, failure::Failure, settings::Settings, tables};
use crate::store::StoreError;

/// Timeout for one transaction. After it, the node reconnects.
pub(super) const ANSWER_MAX: Duration = Duration::from_secs(60);
/// Time after its first failure for which a transaction is retried. After it, the service restarts.
const OUTAGE_MAX: Duration = Duration::from_secs(30);
/// The second attempt follows at once. Then the pause doubles from this one.
const FIRST_PAUSE: Duration = Duration::from_millis(25);
/// Maximum backoff between attempts of a transaction.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// For how long the counter of an idle session surely stays. It is deleted after an hour.
const COUNTER_KEPT: Duration = Duration::from_secs(50 * 60);

/// Each statement has to see what was committed while the one before waited for a lock. The time limit frees the
/// mailboxes of an instance that stands still in a transaction.
const BEGIN: &str = "
    BEGIN ISOLATION LEVEL READ COMMITTED;
    SET LOCAL idle_in_transaction_session_timeout = '10s'";
/// Only `remote_apply` is stronger than `on`.
const SYNCED: &str = "SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') <> 'remote_apply'";
/// If a crash loses such a commit, the count tells.
const BUFFERED: &str = "SET LOCAL synchronous_commit = off";
/// Returns the number of this transaction, and the identity of the store.
const COUNT: &str = "
    INSERT INTO qmesh_mailboxes AS counter VALUES ($1, $2, now())
    ON CONFLICT (name) DO UPDATE SET holder = counter.holder + 1, since = now()
    RETURNING holder, (SELECT holder FROM qmesh_mailboxes WHERE name = $3)";

/// An open store.
pub(super) struct Session {
    /// The identity of the store.
    pub(super) id: u64,
    settings: Arc<Settings>,
    /// Names this session in `qmesh_mailboxes`.
    holder: i64,
    /// The number of the last transaction whose commit was confirmed.
    confirmed: i64,
    confirmed_at: Instant,
    /// A transaction takes it, and puts it back after its commit. So one that fails or is cancelled closes it.
    connection: Option<Connection>,
}

/// The result of a transaction whose COMMIT was sent.
struct Unconfirmed<T> {
    number: i64,
    result: T,
}

async fn in_time<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let late = |_late| Failure::Transient(format!("no answer within {} s", ANSWER_MAX.as_secs()));
    timeout(ANSWER_MAX, work).await.map_err(late)?
}

// === impl Session ===

impl Session {
    /// Connects once, and checks the tables. They have to have the identity that is `known`.
    pub(super) async fn open(settings: Arc<Settings>, known: Option<u64>) -> Result<Self, StoreError> {
        let connection = Connection::open(&settings).await?;
        let id = in_time(async {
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
        let (mut unconfirmed, mut failed_at, mut pause) = (None, None, Duration::ZERO);
        loop {
            let why = match Box::pin(self.attempt(is_synced, &work, &mut unconfirmed)).await {
                Ok(result) => {
                    if pause > FIRST_PAUSE {
                        tracing::info!("PostgreSQL is back");
                    }
                    return Ok(result);
                }
                Err(Failure::Transient(why)) => why,
                Err(failure) => return Err(failure.into()),
            };
            if failed_at.get_or_insert_with(Instant::now).elapsed() >= OUTAGE_MAX {
                return Err(Failure::Transient(format!("away for {} s: {why}", OUTAGE_MAX.as_secs())).into());
            }
            // One failure is routine: servers and poolers close idle connections.
            if pause == FIRST_PAUSE {
                tracing::warn!(%why, "PostgreSQL is away; reconnecting");
            } else {
                tracing::debug!(%why, "reconnecting to PostgreSQL");
            }
            sleep(pause).await;
            pause = (pause * 2).clamp(FIRST_PAUSE, PAUSE_MAX);
        }
    }

    /// Checks that the database has all commits of a session that has ended.
    pub(super) async fn check_commits(mut self) -> Result<(), StoreError> {
        self.commit(true, |_, _| async { Ok(()) }).await?;
        self.close().await;
        Ok(())
    }

    /// Closes the connection in good order.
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
        let number = in_time(async {
            let number = self.begin(&connection.client, is_synced).await?;
            // If the earlier attempt has committed, this one only waits until that is as durable as any commit.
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
        Ok(unconfirmed.take().expect("a commit follows a result").result)
    }

    /// Begins a transaction, and returns its number.
    async fn begin(&self, client: &Client, is_synced: bool) -> Result<i64, Failure> {
        let (counter, next) = (format!("qmesh commits of {}", self.holder), self.confirmed + 1);
        let first = if self.confirmed_at.elapsed() < COUNTER_KEPT { 1 } else { next };
        let parameters: [(&(dyn ToSql + Sync), Type); 3] =
            [(&counter, Type::TEXT), (&first, Type::INT8), (&tables::ID_ROW, Type::TEXT)];
        let begin = format!("{BEGIN}; {}", if is_synced { SYNCED } else { BUFFERED });
        let ((), row) = tokio::try_join!(biased; client.batch_execute(&begin), client.query_typed_one(COUNT, &parameters))?;
        tables::check_id(row.try_get(1)?, Some(self.id))?;
        let number = row.try_get(0)?;
        if number < next {
            return Err(Failure::Permanent(format!(
                "the database has lost {} commits of this node, as after a restore, the promotion of an \
                 asynchronous standby, or a crash just after buffered sends; messages may be missing or come again",
                next - number
            )));
        }
        Ok(number)
    }
}
