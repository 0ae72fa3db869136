//! An open connection, and the ways to commit its transaction.
//!
//! A paused node must not keep locks that others need. So a transaction takes them in its last statement, which
//! has a small result and is sent together with `COMMIT`. The server can then finish without the node.

use std::{
    collections::HashMap,
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use parking_lot::Mutex;
use qmesh::server::TaskGroup;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    task::JoinSet,
    time::timeout,
};
use tokio_postgres::{
    AsyncMessage, Client, Row, Socket, Statement,
    types::{ToSql, Type},
};

use super::failure::{Failure, describe};

/// Timeout for closing a connection gracefully. After it, the connection is dropped.
const CLOSE_MAX: Duration = Duration::from_secs(1);
/// An expression for a statement that takes locks. It frees them if the node pauses just before `COMMIT`.
pub(super) const EXPECT_COMMIT: &str = "set_config('idle_in_transaction_session_timeout', '1s', true)";

pub(super) type Parameter<'a> = (&'a (dyn ToSql + Sync), Type);

/// A connection, which closes when dropped.
pub(super) struct Connection {
    pub(super) client: Client,
    /// The position of its host in the settings.
    pub(super) host: usize,
    is_in_transaction: AtomicBool,
    /// Whether a commit has stopped waiting for its standbys. The server then reports success, with a warning.
    is_unreplicated: Arc<AtomicBool>,
    /// The prepared statements by their text. `None` if statements are not prepared.
    prepared: Option<Mutex<HashMap<String, Statement>>>,
    driver: JoinSet<Option<()>>,
}

// === impl Connection ===

impl Connection {
    pub(super) fn new(
        client: Client,
        mut stream: tokio_postgres::Connection<Socket, impl AsyncRead + AsyncWrite + Unpin + Send + 'static>,
        host: usize,
        tasks: &TaskGroup,
    ) -> Self {
        let (mut driver, is_unreplicated) = (JoinSet::new(), Arc::<AtomicBool>::default());
        let flag = Arc::clone(&is_unreplicated);
        driver.spawn(tasks.run(async move {
            while let Some(message) = poll_fn(|cx| stream.poll_message(cx)).await {
                match message {
                    // This warning has no code of its own, and its text may be translated.
                    Ok(AsyncMessage::Notice(notice)) if notice.file() == Some("syncrep.c") => {
                        flag.store(true, SeqCst)
                    }
                    Ok(AsyncMessage::Notice(notice)) => tracing::info!("PostgreSQL: {}", notice.message()),
                    Ok(_) => {}
                    // Log only at debug level, because the next statement reports the failure too.
                    Err(error) => {
                        tracing::debug!(why = describe(&error), "the connection to PostgreSQL has ended");
                        break;
                    }
                }
            }
        }));
        Self { client, host, is_in_transaction: false.into(), is_unreplicated, prepared: None, driver }
    }

    /// Turns on prepared statements. Each transaction must run in the same backend.
    pub(super) fn prepare_statements(&mut self) {
        self.prepared = Some(Mutex::default());
    }

    pub(super) async fn begin(&self, statements: &str) -> Result<(), Failure> {
        self.is_in_transaction.store(true, SeqCst);
        Ok(self.client.batch_execute(statements).await?)
    }

    /// Runs the last statement of the transaction and commits, in one round trip.
    pub(super) async fn commit_with(
        &self,
        text: &str,
        parameters: &[Parameter<'_>],
    ) -> Result<Vec<Row>, Failure> {
        let rows = async { Ok(self.client.query_typed(text, parameters).await?) };
        Ok(tokio::try_join!(biased; rows, self.commit())?.0)
    }

    /// Like [`commit_with`](Self::commit_with), for one of a few statements whose plan needs no statistics.
    pub(super) async fn commit_with_prepared(
        &self,
        text: &str,
        parameters: &[Parameter<'_>],
    ) -> Result<Vec<Row>, Failure> {
        let Some(prepared) = &self.prepared else { return self.commit_with(text, parameters).await };
        let (values, types): (Vec<_>, Vec<_>) = parameters.iter().cloned().unzip();
        if !prepared.lock().contains_key(text) {
            let statement = self.client.prepare_typed(text, &types).await?;
            prepared.lock().insert(text.to_owned(), statement);
        }
        let statement = prepared.lock()[text].clone();
        let rows = async { Ok(self.client.query(&statement, &values).await?) };
        Ok(tokio::try_join!(biased; rows, self.commit())?.0)
    }

    /// Commits the transaction, if it is still open.
    pub(super) async fn commit(&self) -> Result<(), Failure> {
        if self.is_in_transaction.swap(false, SeqCst) {
            self.client.batch_execute("COMMIT").await?;
        }
        if self.is_unreplicated.load(SeqCst) {
            return Err(Failure::Busy("the wait for a synchronous standby was cancelled".to_owned()));
        }
        Ok(())
    }

    pub(super) async fn close(mut self) {
        drop(self.client);
        if timeout(CLOSE_MAX, self.driver.join_next()).await.is_err() {
            tracing::debug!("the PostgreSQL connection was not closed gracefully");
        }
    }
}
