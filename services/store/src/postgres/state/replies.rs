//! Looks up the stored replies of concurrent calls with one statement.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{OnceCell, Semaphore};
use tokio_postgres::types::Type;

use super::columns::bytes;
use crate::postgres::{
    connection::Parameter,
    failure::Failure,
    link::{Lane, Link, Options},
};

/// Maximum replies that one statement looks up.
const LOOKUPS_MAX: usize = 256;

const REPLIES: &str = "
    SELECT (SELECT reply FROM qmesh_replies WHERE store = $1 AND key = wanted.key AND id = wanted.id)
    FROM unnest($2, $3) WITH ORDINALITY AS wanted (key, id, number) ORDER BY number";

pub(super) struct Lookups {
    /// The batch that collects lookups while an earlier one runs.
    next: Mutex<Arc<Batch>>,
    turn: Semaphore,
}

#[derive(Default)]
struct Batch {
    /// The key and the id of each reply.
    wanted: Mutex<Vec<(Vec<u8>, Vec<u8>)>>,
    found: OnceCell<Result<Vec<Option<Bytes>>, Failure>>,
}

// === impl Lookups ===

impl Lookups {
    pub(super) fn new() -> Self {
        Self { next: Mutex::default(), turn: Semaphore::new(1) }
    }

    pub(super) async fn get(
        &self,
        link: &Link,
        store: i64,
        key: &str,
        id: &str,
    ) -> Result<Option<Bytes>, Failure> {
        let (batch, position) = {
            let mut next = self.next.lock();
            if next.wanted.lock().len() == LOOKUPS_MAX {
                *next = Arc::default();
            }
            let mut wanted = next.wanted.lock();
            wanted.push((key.into(), id.into()));
            (Arc::clone(&next), wanted.len() - 1)
        };
        let found = batch.found.get_or_init(|| self.run(link, store, &batch)).await;
        Ok(found.as_ref().map_err(Failure::clone)?[position].clone())
    }

    async fn run(&self, link: &Link, store: i64, batch: &Arc<Batch>) -> Result<Vec<Option<Bytes>>, Failure> {
        let _turn = self.turn.acquire().await;
        {
            let mut next = self.next.lock();
            if Arc::ptr_eq(&next, batch) {
                *next = Arc::default();
            }
        }
        let (keys, ids): (Vec<_>, Vec<_>) = batch.wanted.lock().iter().cloned().unzip();
        let parameters: &[Parameter<'_>] =
            &[(&store, Type::INT8), (&keys, Type::BYTEA_ARRAY), (&ids, Type::BYTEA_ARRAY)];
        let rows = link.query(Options { lane: Lane::Second, ..Options::READ }, REPLIES, parameters).await?;
        Ok(rows.iter().map(|row| bytes(row, 0)).collect::<Result<_, _>>()?)
    }
}
