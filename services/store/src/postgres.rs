//! Mailboxes and durable entities in a PostgreSQL database that all instances share.
//!
//! The modules, from connection string to rows:
//!
//! - [`parameters`] reads libpq's connection strings and variables, and [`settings`] checks them
//! - [`dialer`] finds a writable server, with [`tls`] and [`passfile`]
//! - [`connection`] commits, and prepares statements unless there is a [`pooler`]
//! - [`link`] runs and retries all transactions
//! - [`shards`] checks that a database is the right shard, and its only current copy
//! - [`tables`] creates or checks the tables, and reads the identity of the store
//! - [`session`] commits each transaction of mailboxes once
//! - [`rows`] has the statements of these transactions, and [`mailboxes`] runs them
//! - [`state`] keeps durable entities, in tables of its own

mod connection;
mod dialer;
mod failure;
#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) mod fuzzing;
mod link;
mod mailboxes;
mod parameters;
mod passfile;
mod pooler;
mod rows;
mod session;
mod settings;
mod shards;
mod state;
mod tables;
mod tls;

use std::{ffi::OsString, fmt, path::Path, sync::Arc};

use async_trait::async_trait;
use futures_util::future::join_all;
use qmesh::{durable::shard_of, server::TaskGroup};

use self::{
    link::{Link, Options},
    mailboxes::Database,
    parameters::Parameters,
    settings::Settings,
};
use crate::{
    format::id_of_shards,
    mailbox::{Applied, Batch, Row, Seq, Store, StoreError},
    sharded::{Part, divide, reunite},
};

/// A store in a PostgreSQL database. All instances use the same database, and any instance can take over the
/// mailboxes of an instance that stops.
///
/// It reconnects automatically to the first host that accepts writes.
///
/// With the parameter `shards`, it spreads entities and mailboxes over several databases, whose numbers replace
/// `{shard}`: `postgres://db1,db2/shop_{shard}?shards=8`.
pub struct Postgres {
    /// One for each shard.
    databases: Vec<Database>,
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
        let shards = Parameters::read(url, &variables).and_then(|parameters| Settings::of_all(&parameters));
        let shards = shards.map_err(|why| StoreError::new(format!("PostgreSQL: {why}")))?;
        let tasks = TaskGroup::default();
        let database = |settings| Database::new(Link::new(Arc::new(settings), tasks.clone()));
        Ok(Self { databases: shards.into_iter().map(database).collect() })
    }

    fn database_of(&mut self, mailbox: &str) -> &mut Database {
        let shard = shard_of(mailbox, self.databases.len());
        &mut self.databases[shard]
    }
}

/// Awaits the operations of all shards, since none may be cancelled halfway.
async fn on_all<T>(
    operations: Vec<impl Future<Output = Result<T, StoreError>>>,
) -> Result<Vec<T>, StoreError> {
    join_all(operations).await.into_iter().collect()
}

#[async_trait]
impl Store for Postgres {
    fn is_shared(&self) -> bool {
        true
    }

    fn location(&self) -> String {
        self.databases[0].link.settings.location()
    }

    fn task_group(&self) -> Option<TaskGroup> {
        Some(self.databases[0].link.tasks.clone())
    }

    async fn open(&mut self, folder: Option<&Path>) -> Result<(), StoreError> {
        let links = Vec::from_iter(self.databases.iter().map(|database| Arc::clone(&database.link)));
        Box::pin(shards::open(&links, Options::OPEN)).await?;
        on_all(self.databases.iter_mut().map(|database| database.open(folder)).collect()).await.map(drop)
    }

    fn id(&self) -> Option<u64> {
        match &self.databases.iter().map(|database| database.id).collect::<Option<Vec<_>>>()?[..] {
            [only] => Some(*only),
            shards => Some(id_of_shards(shards)),
        }
    }

    fn has_asynchronous_standbys(&self) -> bool {
        self.databases.iter().any(|database| database.link.has_asynchronous_standbys())
    }

    fn has_rollback(&self) -> bool {
        self.databases.iter().any(|database| database.position.get().has_rollback)
    }

    fn clear_rollback(&self, is_accepted: bool) {
        self.databases.iter().for_each(|database| database.position.clear_rollback(is_accepted));
    }

    async fn swap_owner(&mut self, expected: &str, new: &str) -> Result<Option<String>, StoreError> {
        self.databases[0].swap_owner(expected, new).await.map(Some)
    }

    async fn mailboxes(&mut self) -> Result<Vec<String>, StoreError> {
        let mut names = on_all(self.databases.iter_mut().map(Database::mailboxes).collect()).await?.concat();
        if self.databases.len() > 1 {
            names.sort_unstable();
        }
        Ok(names)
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
        self.database_of(mailbox).load_page(mailbox, after).await
    }

    async fn apply(&mut self, batch: Batch) -> Result<Applied, StoreError> {
        if let [only] = &mut self.databases[..] {
            return only.apply(batch).await;
        }
        let Batch { changes, reads, is_synced } = batch;
        let changes = divide(changes, self.databases.len(), |(key, _)| &key.mailbox);
        let reads = divide(reads, self.databases.len(), |key| &key.mailbox);
        let mut applying = Vec::new();
        for ((database, changes), Part { positions, items }) in
            self.databases.iter_mut().zip(changes).zip(reads)
        {
            applying.push(async move {
                let applied =
                    database.apply(Batch { changes: changes.items, reads: items, is_synced }).await?;
                Ok((Part { positions, items: applied.rows }, applied.lost))
            });
        }
        let (rows, lost): (Vec<_>, Vec<_>) = on_all(applying).await?.into_iter().unzip();
        Ok(Applied { rows: reunite(rows), lost: lost.concat(), free_bytes: None })
    }

    async fn close(&mut self) -> Result<(), StoreError> {
        join_all(Vec::from_iter(self.databases.iter_mut().map(Database::close))).await;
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
