//! Mailboxes and durable entities in a PostgreSQL database that all instances share.
//!
//! The modules, from connection string to rows:
//!
//! - [`parameters`] reads libpq's connection strings and variables, and [`settings`] checks them
//! - [`dialer`] finds a writable server, with [`tls`] and [`passfile`]
//! - [`connection`] commits, and prepares statements unless there is a [`pooler`]
//! - [`link`] runs and retries all transactions
//! - [`tables`] creates or checks the tables, and reads the identity of the store
//! - [`session`] commits each transaction of mailboxes once
//! - [`rows`] has the statements of these transactions
//! - [`state`] keeps durable entities, in tables of its own

mod connection;
mod dialer;
mod failure;
#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) mod fuzzing;
mod link;
mod parameters;
mod passfile;
mod pooler;
mod rows;
mod session;
mod settings;
mod state;
mod tables;
mod tls;

use std::{ffi::OsString, fmt, path::Path, sync::Arc};

use async_trait::async_trait;

use self::{link::Link, parameters::Parameters, session::Session, settings::Settings};
use crate::mailbox::{Applied, Batch, Row, Seq, Store, StoreError};

/// A store in a PostgreSQL database. All instances use the same database, and any instance can take over the
/// mailboxes of an instance that stops.
///
/// It reconnects automatically to the first host that accepts writes.
pub struct Postgres {
    link: Arc<Link>,
    /// The identity found on the first open. Later opens must find the same identity.
    id: Option<u64>,
    session: Option<Session>,
}

// === impl Postgres ===

impl Postgres {
    /// Creates a store from a libpq connection string: a URL such as
    /// `postgres://qmesh@db.example/mail?sslrootcert=system`, or `host=… user=…`. The store creates its three
    /// tables if they are missing.
    ///
    /// It reads no `PG*` variables, and no files of the home directory: see [`with_variables`](Self::with_variables).
    ///
    /// # Errors
    /// The string is malformed, has an unsupported parameter, or requests plaintext to a remote host.
    pub fn at(url: &str) -> Result<Self, StoreError> {
        Self::with_variables(url, std::iter::empty::<(OsString, OsString)>())
    }

    /// Like [`at`](Self::at), with environment variables such as the process's. As in libpq, `PGHOST`,
    /// `PGPASSWORD` and the other `PG*` variables supply what the URL omits, and `HOME` locates `.pgpass` and
    /// `.postgresql`. On Windows, `%APPDATA%\postgresql` is searched next.
    ///
    /// ```
    /// use qmesh_store::Postgres;
    ///
    /// let store = Postgres::with_variables("postgres:///mail", [("PGHOST", "db.example"), ("PGSSLROOTCERT", "system")])?;
    /// # Ok::<(), qmesh_store::mailbox::StoreError>(())
    /// ```
    ///
    /// # Errors
    /// As for [`at`](Self::at). The same checks apply to the variables.
    pub fn with_variables(
        url: &str,
        variables: impl IntoIterator<Item = (impl Into<OsString>, impl Into<OsString>)>,
    ) -> Result<Self, StoreError> {
        let variables = variables.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
        let settings = Parameters::read(url, &variables).and_then(|parameters| Settings::new(&parameters));
        let settings = settings.map_err(|why| StoreError::new(format!("PostgreSQL: {why}")))?;
        Ok(Self { link: Arc::new(Link::new(Arc::new(settings))), id: None, session: None })
    }

    fn session(&mut self) -> Result<&mut Session, StoreError> {
        self.session.as_mut().ok_or_else(|| StoreError::new("the store is closed"))
    }
}

#[async_trait]
impl Store for Postgres {
    fn is_shared(&self) -> bool {
        true
    }

    fn task_group(&self) -> Option<qmesh::server::TaskGroup> {
        Some(self.link.tasks.clone())
    }

    async fn open(&mut self, _folder: Option<&Path>) -> Result<(), StoreError> {
        let session = Box::pin(Session::open(Arc::clone(&self.link), self.id)).await?;
        if self.id.is_none() {
            self.link.warn_if_unsafe();
        }
        self.id = Some(session.id);
        // Check that the previous session's commits survived. The instance reloads its mailboxes anyway, so
        // this log line is the only sign of commits lost in an outage.
        if let Some(mut earlier) = self.session.replace(session)
            && let Err(why) = Box::pin(earlier.check_commits()).await
        {
            tracing::error!(%why, "the database differs from what this node last wrote");
        }
        Ok(())
    }

    fn id(&self) -> Option<u64> {
        self.id
    }

    async fn swap_owner(&mut self, expected: &str, new: &str) -> Result<Option<String>, StoreError> {
        let session = self.session()?;
        if new != expected {
            session
                .commit(
                    true,
                    |_| async { Ok(()) },
                    |connection, ()| tables::swap_owner(connection, expected, new),
                )
                .await?;
        }
        session.commit(true, tables::owner, |_, _| async { Ok(()) }).await.map(Some)
    }

    async fn mailboxes(&mut self) -> Result<Vec<String>, StoreError> {
        self.session()?.commit(true, rows::names, |connection, _| rows::forget_empty(connection)).await
    }

    async fn load(&mut self, mailbox: &str) -> Result<Vec<Row>, StoreError> {
        let mut all: Vec<Row> = Vec::new();
        loop {
            let page = self.load_page(mailbox, all.last().map(|row| row.seq)).await?;
            let is_last = page.len() < rows::PAGE_ROWS_MAX;
            all.extend(page);
            if is_last {
                return Ok(all);
            }
        }
    }

    async fn load_page(&mut self, mailbox: &str, after: Option<Seq>) -> Result<Vec<Row>, StoreError> {
        let session = self.session()?;
        let holder = session.holder;
        if after.is_none() {
            session
                .commit(true, |_| async { Ok(()) }, |connection, ()| rows::take(connection, holder, mailbox))
                .await?;
        }
        Ok(rows::page(session, mailbox, after).await?)
    }

    async fn apply(&mut self, batch: Batch) -> Result<Applied, StoreError> {
        let session = self.session()?;
        if batch.changes.is_empty() && batch.reads.is_empty() {
            return Ok(Applied::default());
        }
        // Sync read-only batches too: losing a commit in a crash restarts the service, which is too costly
        // for a read.
        let is_synced = batch.is_synced || batch.changes.is_empty();
        let batch = &rows::Merged::new(&batch, session.holder);
        session
            .commit(
                is_synced,
                |connection| batch.read(connection),
                |connection, applied| batch.write(connection, applied.lost.clone()),
            )
            .await
    }

    async fn close(&mut self) -> Result<(), StoreError> {
        self.session = None;
        self.link.close().await;
        Ok(())
    }
}

/// Shows nothing of the URL, which may have a password.
impl fmt::Debug for Postgres {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Postgres").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
