//! Commits the operations of entities, in a way that can be retried after an unknown outcome.
//!
//! A write replaces the row's token with a new one, and accepts either. So a retry succeeds whether or not an
//! earlier attempt has committed, while an attempt that arrives after the entity's next write is fenced. So is an
//! entity whose last write the database has lost. The activation keeps using the token of its claim.
//!
//! A retry writes each row again, so it waits for synchronous standbys itself.

use std::{
    collections::HashMap,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering::Relaxed},
    },
};

use qmesh::durable::{Action, Applied, Operation};
use tokio::sync::Mutex;
use tokio_postgres::types::Type;

use super::{
    columns::bytes,
    counters::Counters,
    statement::{self, Statement},
};
use crate::{
    position::Position,
    postgres::{
        connection::Parameter,
        failure::Failure,
        link::{Lane, Link, Options},
    },
};

/// A commit with this many rows uses both connections. A transaction costs the server as much as 16 rows.
const SPLIT_ROWS_MIN: usize = 64;

const RECORDS: &str = "
    SELECT (SELECT record FROM qmesh_entities WHERE store = $1 AND key = claim.key AND token = claim.token)
    FROM unnest($2, $3) WITH ORDINALITY AS claim (key, token, number) ORDER BY number";

pub(super) struct Committer {
    store: i64,
    /// Tokens count up from a random start, so they stay unique even if the database loses a claim. Imported
    /// rows have the token 0.
    first_token: i64,
    next_token: AtomicI64,
    /// The row's token, by the key and the token of each unreleased claim that has written. A commit holds the lock.
    stored_tokens: Mutex<HashMap<(Arc<str>, u64), u64>>,
    pub(super) counters: Counters,
}

// === impl Committer ===

impl Committer {
    pub(super) fn new(store: i64, position: Position) -> Self {
        let first_token = rand::random_range(1..i64::MAX / 2);
        Self {
            store,
            first_token,
            next_token: first_token.into(),
            stored_tokens: Mutex::default(),
            counters: Counters::new(store, position),
        }
    }

    /// The tokens that this table has issued.
    pub(super) fn tokens(&self) -> Range<i64> {
        self.first_token..self.next_token.load(Relaxed)
    }

    pub(super) async fn run(
        &self,
        link: &Link,
        mut operations: Vec<Operation>,
    ) -> Result<Vec<Applied>, Failure> {
        let (mut stored_tokens, mut writes) = (self.stored_tokens.lock().await, Vec::new());
        for (position, Operation { key, action }) in operations.iter_mut().enumerate() {
            if let Action::Write(token, _) = action {
                writes.push((position, (Arc::clone(key), *token)));
            }
            match action {
                Action::Claim => {}
                Action::Check(token) | Action::Write(token, _) => {
                    *token = *stored_tokens.get(&(Arc::clone(key), *token)).unwrap_or(token);
                }
                Action::Release(token) => {
                    *token = stored_tokens.remove(&(Arc::clone(key), *token)).unwrap_or(*token);
                }
            }
        }
        let rows =
            |it: &Operation| if let Action::Write(_, write) = &it.action { 1 + write.rows.len() } else { 1 };
        let splits = operations.len() > 1
            && operations.iter().map(rows).sum::<usize>() >= SPLIT_ROWS_MIN
            && link.is_idle(Lane::Second);
        let (first, second) = operations.split_at(operations.len() / if splits { 2 } else { 1 });
        let token = self.next_token.fetch_add(1, Relaxed);
        let (mut results, rest) = tokio::try_join!(
            biased;
            self.apply(link, Lane::First, first, token),
            self.apply(link, Lane::Second, second, token)
        )?;
        results.extend(rest);
        // A write also misses a row that was updated during its statement, even if the token stayed.
        let missed =
            Vec::from_iter(writes.iter().map(|(at, _)| *at).filter(|at| results[*at] == Applied::Fenced));
        let again = Vec::from_iter(missed.iter().map(|at| operations[*at].clone()));
        for (at, result) in missed.into_iter().zip(self.apply(link, Lane::First, &again, token).await?) {
            results[at] = result;
        }
        writes.retain(|(at, _)| results[*at] == Applied::Done);
        stored_tokens.extend(writes.into_iter().map(|(_, claim)| (claim, token.cast_unsigned())));
        self.read_large_records(link, &operations, &mut results).await?;
        Ok(results)
    }

    /// Commits one transaction, whose writes store `token`.
    async fn apply(
        &self,
        link: &Link,
        lane: Lane,
        operations: &[Operation],
        token: i64,
    ) -> Result<Vec<Applied>, Failure> {
        if operations.is_empty() {
            return Ok(Vec::new());
        }
        let statement = &Box::new(Statement::new(operations));
        let options = Options { lane, is_pipelined: true, settings: statement::PLANNING, ..Options::WRITE };
        let counter = &self.counters.get(lane);
        let attempt = |connection: Arc<_>| async move {
            // Each attempt claims with a new token. Otherwise a late attempt could revive a fenced activation.
            let claim_token = self.next_token.fetch_add(1, Relaxed);
            statement.commit(&connection, self.store, claim_token, token, counter).await
        };
        let (results, count) = link.run(options, attempt).await?;
        if let Some(count) = count {
            self.counters.confirm(counter, count).await;
        }
        Ok(results)
    }

    /// Reads the records that the claims have returned as empty. No row is locked meanwhile.
    async fn read_large_records(
        &self,
        link: &Link,
        operations: &[Operation],
        results: &mut [Applied],
    ) -> Result<(), Failure> {
        let (mut keys, mut tokens, mut claims) = (vec![], vec![], vec![]);
        for (operation, result) in operations.iter().zip(results) {
            if let Applied::Claimed(token, Some(record)) = result
                && record.is_empty()
            {
                keys.push(operation.key.as_bytes());
                tokens.push(token.cast_signed());
                claims.push((*token, result));
            }
        }
        if claims.is_empty() {
            return Ok(());
        }
        let parameters: &[Parameter<'_>] =
            &[(&self.store, Type::INT8), (&keys, Type::BYTEA_ARRAY), (&tokens, Type::INT8_ARRAY)];
        for ((token, result), row) in
            claims.into_iter().zip(link.query(Options::READ, RECORDS, parameters).await?)
        {
            *result = bytes(&row, 0)?.map_or(Applied::Fenced, |record| Applied::Claimed(token, Some(record)));
        }
        Ok(())
    }
}
