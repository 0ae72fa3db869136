//! The mailboxes in one database, which may be a shard.

use std::{path::Path, sync::Arc, time::UNIX_EPOCH};

use super::{
    link::Link,
    rows,
    session::{COUNTER_LIFETIME, Session},
    shards::Heartbeat,
    tables,
};
use crate::{
    mailbox::{Applied, Batch, Row, Seq, StoreError},
    position::{Position, Record},
};

pub(super) struct Database {
    pub(super) link: Arc<Link>,
    /// The identity found on the first open. Later opens must find the same identity.
    pub(super) id: Option<u64>,
    session: Option<Session>,
    heartbeat: Option<Heartbeat>,
    /// The holder, the number and the Unix time of the node's last synced changes.
    pub(super) position: Position,
}

impl Database {
    pub(super) fn new(link: Link) -> Self {
        Self { link: Arc::new(link), id: None, session: None, heartbeat: None, position: Position::default() }
    }

    fn session(&mut self) -> Result<&mut Session, StoreError> {
        self.session.as_mut().ok_or_else(|| StoreError::new("the store is closed"))
    }

    pub(super) async fn open(&mut self, folder: Option<&Path>) -> Result<(), StoreError> {
        let session = Box::pin(Session::open(Arc::clone(&self.link), self.id)).await?;
        if self.id.is_none() {
            self.link.warn_if_unsafe();
            self.position = Position::open(folder, session.id).await;
        }
        self.id = Some(session.id);
        self.heartbeat = Heartbeat::start(&self.link);
        // Check that the previous session's commits survived. The instance reloads its mailboxes anyway, and
        // the position covers only synced changes, so this log line is the only sign of lost buffered sends.
        if let Some(mut earlier) = self.session.replace(session)
            && let Err(why) = Box::pin(earlier.check_commits()).await
        {
            tracing::error!(%why, "the database differs from what this node last wrote");
        }
        Box::pin(self.check_position()).await
    }

    /// Compares the node's position with the counter of the last session that has synced changes.
    async fn check_position(&mut self) -> Result<(), StoreError> {
        let Record { writer, counts: [expected, written_at], .. } = self.position.get();
        let found = self.session()?.commits_of(writer.cast_signed()).await?;
        // A copy without that counter is older than the session, unless the counter has expired.
        let may_have_expired = unix_seconds().saturating_sub(written_at) > COUNTER_LIFETIME.as_secs();
        if found.is_some() || !may_have_expired {
            self.position.check(0, expected, found.unwrap_or(0).cast_unsigned());
        }
        self.position.save().await;
        Ok(())
    }

    pub(super) async fn swap_owner(&mut self, expected: &str, new: &str) -> Result<String, StoreError> {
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
        let row = session.commit(true, tables::owner, |_, _| async { Ok(()) }).await?;
        self.link.note_standbys(&row)?;
        Ok(tables::owner_in(&row)?)
    }

    pub(super) async fn mailboxes(&mut self) -> Result<Vec<String>, StoreError> {
        self.session()?.commit(true, rows::names, |connection, _| rows::forget_empty(connection)).await
    }

    pub(super) async fn load_page(
        &mut self,
        mailbox: &str,
        after: Option<Seq>,
    ) -> Result<Vec<Row>, StoreError> {
        let session = self.session()?;
        let holder = session.holder;
        if after.is_none() {
            session
                .commit(true, |_| async { Ok(()) }, |connection, ()| rows::take(connection, holder, mailbox))
                .await?;
        }
        Ok(rows::page(session, mailbox, after).await?)
    }

    pub(super) async fn apply(&mut self, batch: Batch) -> Result<Applied, StoreError> {
        let session = self.session()?;
        if batch.changes.is_empty() && batch.reads.is_empty() {
            return Ok(Applied::default());
        }
        // Sync read-only batches too: losing a commit in a crash restarts the service, which is too costly
        // for a read.
        let is_synced = batch.is_synced || batch.changes.is_empty();
        let has_synced_changes = batch.is_synced && !batch.changes.is_empty();
        let batch = &rows::Merged::new(&batch, session.holder);
        let applied = session
            .commit(
                is_synced,
                |connection| batch.read(connection),
                |connection, applied| batch.write(connection, applied.lost.clone()),
            )
            .await?;
        if has_synced_changes {
            let (holder, number) = (session.holder.cast_unsigned(), session.confirmed.cast_unsigned());
            self.position.change_writer(holder);
            self.position.advance(0, number);
            self.position.advance(1, unix_seconds());
            self.position.save().await;
        }
        Ok(applied)
    }

    pub(super) async fn close(&mut self) {
        self.session = None;
        self.heartbeat = None;
        self.link.close().await;
    }
}

fn unix_seconds() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}
