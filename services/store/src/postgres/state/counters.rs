//! Counts a node's commits in the database, so that its [position](crate::position) reveals a rollback.
//!
//! Each lane of each node has a counter, so commits do not wait for each other. It is a row of `qmesh_replies` with the
//! negated id of the store, which needs no new table or grant, and which earlier versions ignore. `reply` has the count
//! in decimal, and `expires` the day of the last commit. Only the latter is indexed, so most updates are HOT.
//!
//! No counter is lower than the *floor*, a row with an empty key. Raising it excuses all commits that are missing so far.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_postgres::types::Type;

use super::{OPENING, SCAN};
use crate::{
    position::Position,
    postgres::{
        connection::Parameter,
        failure::Failure,
        link::{Lane, Link, Options},
    },
};

/// The counters are checked for this long after a write. By then, a generation has advanced.
const CHECKED_FOR: Duration = Duration::from_secs(10);
/// Maximum counters of a store. A node without a data directory has new ones after each start. Half of them are then
/// deleted at once, since raising the floor could hide a rollback that no node has noticed yet.
const COUNTERS_MAX: i64 = 10_000;

/// The part of a commit that increments its counter. One that is behind stays so, even if the commit is repeated.
pub(super) const INCREMENT: &str = "counted AS (
    INSERT INTO qmesh_replies AS counter
    SELECT -$1, $22, $23, current_date - date '1970-01-01', decode((floor + (floor >= $24)::integer)::text, 'escape')
    FROM coalesce((SELECT encode(reply, 'escape')::bigint FROM qmesh_replies
        WHERE store = -$1 AND key = '' AND id = '' AND expires = 0), 0) AS floor
    WHERE EXISTS (SELECT FROM written)
    ON CONFLICT (store, key, id) DO UPDATE SET expires = excluded.expires, reply = decode(greatest(
        encode(excluded.reply, 'escape')::bigint,
        encode(counter.reply, 'escape')::bigint + (encode(counter.reply, 'escape')::bigint >= $24)::integer
    )::text, 'escape')
    RETURNING encode(reply, 'escape')::bigint AS count)";
const READ: &str = "
    SELECT coalesce((SELECT max(encode(reply, 'escape')::bigint) FROM qmesh_replies
        WHERE store = -$1 AND key IN ('', $2) AND id IN ('', decode(lane::text, 'escape'))), 0)
    FROM generate_series(0, 1) AS lane ORDER BY lane";
const FORGET_OLDEST: &str = "
    DELETE FROM qmesh_replies WHERE (SELECT count(*) > $2 FROM qmesh_replies WHERE store = -$1) AND ctid = ANY (ARRAY(
        SELECT ctid FROM qmesh_replies WHERE store = -$1 AND expires > 0 ORDER BY expires LIMIT $2 / 2
        FOR UPDATE SKIP LOCKED))
    RETURNING 1";

pub(super) struct Counters {
    store: i64,
    pub(super) position: Position,
    /// When the last write was confirmed, until the checks after it are over.
    written_at: Mutex<Option<Instant>>,
}

/// A counter before a commit.
#[derive(Default)]
pub(super) struct Counter {
    pub(super) writer: String,
    pub(super) lane: usize,
    /// What the database must have.
    pub(super) count: u64,
}

/// A statement that raises the floor to the time in microseconds, which no counter can keep up with.
pub(super) fn raise_floor(store: i64, condition: &str) -> String {
    format!(
        "INSERT INTO qmesh_replies
         SELECT -{store}, '', '', 0, decode((extract(epoch FROM clock_timestamp()) * 1e6)::bigint::text, 'escape')
         WHERE {condition} ON CONFLICT (store, key, id) DO UPDATE SET reply = excluded.reply"
    )
}

impl Counters {
    pub(super) fn new(store: i64, position: Position) -> Self {
        Self { store, position, written_at: Mutex::default() }
    }

    /// Checks the counters of the node's last run, or makes room for new ones.
    pub(super) async fn resume(&self, link: &Link) -> Result<(), Failure> {
        if self.position.get().counts != [0; 2] {
            return self.check(link, OPENING).await;
        }
        let parameters: &[Parameter<'_>] = &[(&self.store, Type::INT8), (&COUNTERS_MAX, Type::INT8)];
        let raise = raise_floor(self.store, "EXISTS (SELECT FROM forgotten)");
        link.query(OPENING, &format!("WITH forgotten AS ({FORGET_OLDEST}) {raise}"), parameters)
            .await
            .map(drop)
    }

    pub(super) fn get(&self, lane: Lane) -> Counter {
        let (record, lane) = (self.position.get(), lane as usize);
        Counter { writer: format!("{:016x}", record.writer), lane, count: record.counts[lane] }
    }

    /// Records the count that a confirmed commit has returned.
    pub(super) async fn confirm(&self, before: &Counter, count: u64) {
        self.position.check(before.lane, before.count, count);
        self.position.advance(before.lane, count);
        *self.written_at.lock() = Some(Instant::now());
        self.position.save().await;
    }

    /// Notices a rollback even if the node commits nothing more.
    pub(super) async fn check_after_writes(&self, link: &Link) -> Result<(), Failure> {
        let Some(written_at) = *self.written_at.lock() else { return Ok(()) };
        let is_last = written_at.elapsed() > CHECKED_FOR;
        self.check(link, SCAN).await?;
        self.written_at.lock().take_if(|latest| is_last && *latest == written_at);
        Ok(())
    }

    async fn check(&self, link: &Link, options: Options) -> Result<(), Failure> {
        let expected = [Lane::First, Lane::Second].map(|lane| self.get(lane));
        let writer = expected[0].writer.as_bytes();
        let rows = link.query(options, READ, &[(&self.store, Type::INT8), (&writer, Type::BYTEA)]).await?;
        for (Counter { lane, count, .. }, row) in expected.iter().zip(rows) {
            self.position.check(*lane, *count, row.try_get::<_, i64>(0)?.cast_unsigned());
        }
        self.position.save().await;
        Ok(())
    }
}
