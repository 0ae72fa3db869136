//! Stores with a deliberate defect, which show that the tests detect it.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use qmesh::{
    Receiver, Sender,
    durable::{Action, Applied, Listed, Operation, Place, Row, Store, StoreError, Table},
};

/// The guarantee that a store lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    /// Responses leave before their writes are stored.
    NoGate,
    /// Every token counts as current.
    NoFence,
}

/// A store or table, with a defect if one is given.
#[derive(Clone, Debug)]
pub struct Broken<S>(pub S, pub Option<Defect>);

#[async_trait]
impl<S: Store> Store for Broken<S> {
    async fn open(&self, place: Place<'_>) -> Result<Arc<dyn Table>, StoreError> {
        let table = self.0.open(place).await?;
        Ok(if self.1.is_some() { Arc::new(Broken(table, self.1)) } else { table })
    }

    fn uses_setting(&self) -> bool {
        self.0.uses_setting()
    }
}

impl Broken<Arc<dyn Table>> {
    async fn apply(&self, mut operation: Operation) -> Result<Applied, StoreError> {
        match (self.1, &mut operation.action) {
            (Some(Defect::NoFence), Action::Check(_)) => return Ok(Applied::Done),
            (Some(Defect::NoFence), Action::Write(token, _)) => {
                let claim = Operation { key: Arc::clone(&operation.key), action: Action::Claim };
                if let [Applied::Claimed(current, _)] = self.0.commit(vec![claim]).await?[..] {
                    *token = current;
                }
            }
            (Some(Defect::NoGate), Action::Write(..)) => {
                let table = Arc::clone(&self.0);
                #[expect(clippy::disallowed_methods, reason = "an unowned write is the defect")]
                tokio::spawn(async move {
                    tokio::time::sleep(Duration::from_millis(200)).await;
                    table.commit(vec![operation]).await
                });
                return Ok(Applied::Done);
            }
            _ => {}
        }
        Ok(self.0.commit(vec![operation]).await?.remove(0))
    }
}

#[async_trait]
impl Table for Broken<Arc<dyn Table>> {
    fn id(&self) -> u64 {
        self.0.id()
    }

    fn location(&self) -> String {
        self.0.location()
    }

    async fn commit(&self, operations: Vec<Operation>) -> Result<Vec<Applied>, StoreError> {
        let mut results = Vec::new();
        for operation in operations {
            results.push(self.apply(operation).await?);
        }
        Ok(results)
    }

    async fn read(&self, key: &str) -> Result<Option<Bytes>, StoreError> {
        self.0.read(key).await
    }

    async fn reply(&self, key: &str, id: &str) -> Result<Option<Bytes>, StoreError> {
        self.0.reply(key, id).await
    }

    async fn rows(&self, key: &str, after: &str, limit: usize) -> Result<Vec<(String, Bytes)>, StoreError> {
        self.0.rows(key, after, limit).await
    }

    async fn list(&self, after: &str, limit: usize) -> Result<Vec<Listed>, StoreError> {
        self.0.list(after, limit).await
    }

    async fn due(
        &self,
        after: (u64, &str),
        until: u64,
        limit: usize,
    ) -> Result<Vec<(u64, String)>, StoreError> {
        self.0.due(after, until, limit).await
    }

    async fn expire(&self, now: u64, limit: usize) -> Result<usize, StoreError> {
        self.0.expire(now, limit).await
    }

    async fn export(&self, rows: &Sender<Row>) -> Result<(), StoreError> {
        self.0.export(rows).await
    }

    async fn import(&self, rows: Receiver<Row>) -> Result<(), StoreError> {
        self.0.import(rows).await
    }
}
