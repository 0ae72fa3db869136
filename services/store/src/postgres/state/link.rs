//! A connection that concurrent statements share, and that is replaced when it fails.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{
    sync::Mutex,
    time::{Instant, sleep, timeout},
};
use tokio_postgres::{
    Client, Row,
    error::SqlState,
    types::{ToSql, Type},
};

use crate::postgres::{connection::Connection, failure::Failure, settings::Settings};

/// Timeout of a statement for durable entities. After it, the outcome is unknown and the node reconnects.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a statement waits for a database that is restarting.
const RECONNECT_PATIENCE: Duration = Duration::from_secs(5);
/// The delay between its attempts to connect.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

pub(super) type Parameter<'a> = (&'a (dyn ToSql + Sync), Type);

pub(super) struct Link {
    settings: Arc<Settings>,
    connection: Mutex<Option<Connection>>,
    connections: AtomicU64,
}

impl Link {
    pub(super) fn new(settings: Arc<Settings>) -> Self {
        Self { settings, connection: Mutex::default(), connections: AtomicU64::new(0) }
    }

    /// The number of connections that have been opened.
    pub(super) fn connections(&self) -> u64 {
        self.connections.load(Relaxed)
    }

    pub(super) async fn disconnect(&self) {
        *self.connection.lock().await = None;
    }

    /// Runs a statement. Only a deadlock makes it run again, since the server has then rolled it back. Two
    /// instances can deadlock when keys move between them in both directions.
    pub(super) async fn query(
        &self,
        statement: &str,
        parameters: &[Parameter<'_>],
    ) -> Result<Vec<Row>, Failure> {
        let work = |client: Arc<Client>| async move {
            loop {
                match client.query_typed(statement, parameters).await {
                    Err(error) if error.code() == Some(&SqlState::T_R_DEADLOCK_DETECTED) => {
                        tracing::debug!(target: "qmesh::durable", "repeating a statement after a deadlock");
                    }
                    result => return Ok(result?),
                }
            }
        };
        self.run(work).await
    }

    /// Runs `work` once.
    pub(super) async fn run<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        work: impl FnOnce(Arc<Client>) -> F,
    ) -> Result<T, Failure> {
        let client = self.client().await?;
        let late =
            |_late| Err(Failure::Transient(format!("no answer within {} s", STATEMENT_TIMEOUT.as_secs())));
        let result = timeout(STATEMENT_TIMEOUT, work(Arc::clone(&client))).await.unwrap_or_else(late);
        if matches!(result, Err(Failure::Transient(_))) {
            drop(self.connection.lock().await.take_if(|current| Arc::ptr_eq(&current.client, &client)));
        }
        result
    }

    async fn client(&self) -> Result<Arc<Client>, Failure> {
        let deadline = Instant::now() + RECONNECT_PATIENCE;
        let mut connection = self.connection.lock().await;
        let mut failure = Failure::Transient("it cannot be reached".to_owned());
        loop {
            if let Some(open) = connection.as_ref().filter(|open| !open.client.is_closed()) {
                return Ok(Arc::clone(&open.client));
            }
            if Instant::now() >= deadline {
                return Err(failure);
            }
            match Box::pin(Connection::open(&self.settings)).await {
                Ok(open) => {
                    self.connections.fetch_add(1, Relaxed);
                    *connection = Some(open);
                }
                Err(why) => {
                    failure = why;
                    sleep(RECONNECT_DELAY).await;
                }
            }
        }
    }
}
