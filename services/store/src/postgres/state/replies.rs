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
const LOOKUPS_MAX: usize = 1024;
/// The largest value that PostgreSQL stores.
const VALUE_BYTES_MAX: i32 = 1 << 30;

/// One plan serves all batches and table sizes.
const PLANNING: &str = "
    SET LOCAL plan_cache_mode = force_generic_plan; SET LOCAL enable_sort = off; SET LOCAL jit = off";
/// Only the primary key yields the inner order without a sort. With `id = wanted.id` and the statistics of a nearly
/// empty table, the planner takes the index on `expires`, and scans all replies for each id.
const REPLIES: &str = "
    SELECT (SELECT substr(reply, 1, bytes_max) FROM qmesh_replies
        WHERE store = $1 AND key = wanted.key AND id BETWEEN wanted.id AND wanted.id ORDER BY id)
    FROM unnest($2, $3, $4) WITH ORDINALITY AS wanted (key, id, bytes_max, number) ORDER BY number";

pub(super) struct Lookups {
    store: i64,
    /// The batch that collects lookups while an earlier one runs.
    next: Mutex<Arc<Batch>>,
    turn: Semaphore,
}

#[derive(Default)]
struct Batch {
    wanted: Mutex<Wanted>,
    found: OnceCell<Result<Vec<Option<Bytes>>, Failure>>,
}

/// The arrays of the statement.
#[derive(Clone, Default)]
struct Wanted {
    keys: Vec<Vec<u8>>,
    ids: Vec<Vec<u8>>,
    bytes_max: Vec<i32>,
}

// === impl Lookups ===

impl Lookups {
    pub(super) fn new(store: i64) -> Self {
        Self { store, next: Mutex::default(), turn: Semaphore::new(1) }
    }

    pub(super) async fn get(
        &self,
        link: &Link,
        key: &str,
        ids: &[String],
        bytes_max: usize,
    ) -> Result<Vec<Option<Bytes>>, Failure> {
        let (batch, position) = {
            let mut next = self.next.lock();
            if next.wanted.lock().ids.len() + ids.len() > LOOKUPS_MAX {
                *next = Arc::default();
            }
            let mut wanted = next.wanted.lock();
            for id in ids {
                wanted.keys.push(key.into());
                wanted.ids.push(id.as_str().into());
                wanted.bytes_max.push(i32::try_from(bytes_max).unwrap_or(VALUE_BYTES_MAX));
            }
            (Arc::clone(&next), wanted.ids.len() - ids.len())
        };
        let found = batch.found.get_or_init(|| self.run(link, &batch)).await;
        Ok(found.as_ref().map_err(Failure::clone)?[position..][..ids.len()].to_vec())
    }

    async fn run(&self, link: &Link, batch: &Arc<Batch>) -> Result<Vec<Option<Bytes>>, Failure> {
        let _turn = self.turn.acquire().await;
        {
            let mut next = self.next.lock();
            if Arc::ptr_eq(&next, batch) {
                *next = Arc::default();
            }
        }
        let Wanted { keys, ids, bytes_max } = batch.wanted.lock().clone();
        let parameters: &[Parameter<'_>] = &[
            (&self.store, Type::INT8),
            (&keys, Type::BYTEA_ARRAY),
            (&ids, Type::BYTEA_ARRAY),
            (&bytes_max, Type::INT4_ARRAY),
        ];
        // Do not wait for a periodic scan while no commit runs.
        let lane =
            if !link.is_idle(Lane::Second) && link.is_idle(Lane::First) { Lane::First } else { Lane::Second };
        let options = Options { lane, settings: PLANNING, ..Options::READ };
        let rows =
            link.run(options, |connection| async move {
                connection.commit_with_prepared(REPLIES, parameters).await
            })
            .await?;
        Ok(rows.iter().map(|row| bytes(row, 0)).collect::<Result<_, _>>()?)
    }
}
