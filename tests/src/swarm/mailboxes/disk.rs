//! An in-memory store with simulated latency. It loses unsynced writes when its node is killed.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use qmesh_services::store::{Applied, Batch, Change, Row, RowKey, Seq, Store, StoreError};
use tokio::time::sleep;

/// The rows of one node, across all of its incarnations. Clones share the rows.
#[derive(Clone, Debug)]
pub(super) struct Disk {
    id: u64,
    latency: Duration,
    content: Arc<Mutex<Content>>,
}

#[derive(Debug, Default)]
struct Content {
    rows: BTreeMap<RowKey, Row>,
    /// The rows that have changed since the last sync, as they were before each change.
    undo: Vec<(RowKey, Option<Row>)>,
}

impl Disk {
    pub(super) fn new(id: u64, latency: Duration) -> Self {
        Self { id, latency, content: Arc::default() }
    }

    /// Reverts all changes since the last sync.
    pub(super) fn lose_power(&self) {
        let Content { rows, undo } = &mut *self.content.lock();
        for (key, before) in undo.drain(..).rev() {
            match before {
                Some(row) => rows.insert(key, row),
                None => rows.remove(&key),
            };
        }
    }

    fn rows(&self, mailbox: &str) -> Vec<Row> {
        let (content, first) = (self.content.lock(), RowKey { mailbox: mailbox.into(), seq: Seq::default() });
        let rows = content.rows.range(first..).take_while(|(key, _)| *key.mailbox == *mailbox);
        rows.map(|(_, row)| row.clone()).collect()
    }

    pub(super) fn has_rows(&self, mailbox: &str) -> bool {
        !self.rows(mailbox).is_empty()
    }

    /// Whether the node has marked the mailbox as partly handed over.
    pub(super) fn is_partly_moved(&self, mailbox: &str) -> bool {
        // The node stores these marks as rows of a special mailbox whose name is empty.
        self.rows("")
            .iter()
            .any(|row| row.entry.windows(mailbox.len()).any(|text| text == mailbox.as_bytes()))
    }
}

#[async_trait]
impl Store for Disk {
    fn is_shared(&self) -> bool {
        false
    }

    fn id(&self) -> Option<u64> {
        Some(self.id)
    }

    async fn open(&mut self, _folder: Option<&Path>) -> Result<(), StoreError> {
        self.lose_power();
        Ok(())
    }

    async fn mailboxes(&mut self) -> Result<Vec<String>, StoreError> {
        let names = BTreeSet::from_iter(self.content.lock().rows.keys().map(|key| key.mailbox.to_string()));
        Ok(names.into_iter().collect())
    }

    async fn load(&mut self, mailbox: &str) -> Result<Vec<Row>, StoreError> {
        Ok(self.rows(mailbox).into_iter().map(|row| Row { body: Bytes::new(), ..row }).collect())
    }

    /// Sleeps twice, so that a kill can come before the changes, or between the changes and their
    /// confirmation.
    async fn apply(&mut self, batch: Batch) -> Result<Applied, StoreError> {
        sleep(self.latency).await;
        let rows = {
            let Content { rows, undo } = &mut *self.content.lock();
            for (key, change) in batch.changes {
                let before = rows.remove(&key);
                if let Change::Set { entry, body } = change {
                    let body =
                        body.or_else(|| before.as_ref().map(|row| row.body.clone())).unwrap_or_default();
                    rows.insert(key.clone(), Row { seq: key.seq, entry, body });
                }
                undo.push((key, before));
            }
            if batch.is_synced {
                undo.clear();
            }
            batch.reads.iter().map(|key| rows.get(key).cloned()).collect()
        };
        sleep(self.latency).await;
        Ok(Applied { rows, ..Applied::default() })
    }

    async fn close(&mut self) -> Result<(), StoreError> {
        self.content.lock().undo.clear();
        Ok(())
    }
}
