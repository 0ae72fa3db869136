//! A store that tells a test when a node is about to commit, and when it has committed without knowing yet.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use qmesh::{
    Receiver, Sender,
    durable::{Action, Applied, Found, Listed, Operation, Place, Row, Store, StoreError, Table},
};
use tokio::{sync::watch, time::sleep};

/// The node of each such moment so far.
#[derive(Clone, Default)]
pub(crate) struct Trigger(watch::Sender<Vec<usize>>);

pub(crate) struct Observed<S>(S, Trigger, usize);

impl Trigger {
    pub(crate) fn around<S>(&self, store: S, node: usize) -> Observed<S> {
        Observed(store, self.clone(), node)
    }

    pub(crate) fn moments(&self) -> usize {
        self.0.borrow().len()
    }

    /// Waits for a moment, and returns its node.
    pub(crate) async fn at(&self, moment: usize) -> usize {
        self.0.subscribe().wait_for(|nodes| nodes.len() > moment).await.unwrap()[moment]
    }

    async fn pass(&self, node: usize) {
        self.0.send_modify(|nodes| nodes.push(node));
        sleep(Duration::from_millis(1)).await;
    }
}

#[async_trait]
impl<S: Store> Store for Observed<S> {
    async fn open(&self, place: Place<'_>) -> Result<Arc<dyn Table>, StoreError> {
        Ok(Arc::new(self.1.around(self.0.open(place).await?, self.2)))
    }
}

macro_rules! table {
    ($($method:ident($($name:ident: $type:ty),*) -> $output:ty;)*) => {
        #[async_trait]
        impl Table for Observed<Arc<dyn Table>> {
            fn id(&self) -> u64 {
                self.0.id()
            }

            fn location(&self) -> String {
                self.0.location()
            }

            async fn commit(&self, operations: Vec<Operation>) -> Result<Vec<Applied>, StoreError> {
                if !operations.iter().any(|it| matches!(it.action, Action::Write(..))) {
                    return self.0.commit(operations).await;
                }
                self.1.pass(self.2).await;
                let applied = self.0.commit(operations).await;
                self.1.pass(self.2).await;
                applied
            }

            $(async fn $method(&self, $($name: $type),*) -> Result<$output, StoreError> {
                self.0.$method($($name),*).await
            })*
        }
    };
}

table! {
    read(key: &str) -> Option<Bytes>;
    reply(key: &str, id: &str) -> Option<Bytes>;
    rows(key: &str, after: &str, limit: usize) -> Vec<(String, Bytes)>;
    list(after: &str, limit: usize) -> Vec<Listed>;
    build_index() -> bool;
    find(term: &str, after: &str, limit: usize) -> Found;
    due(after: (u64, &str), until: u64, limit: usize) -> Vec<(u64, String)>;
    expire(now: u64, limit: usize) -> usize;
    export(rows: &Sender<Row>) -> ();
    import(rows: Receiver<Row>) -> ();
}
