//! One statement that applies the operations of many entities.

use bytes::Bytes;
use qmesh::durable::{Action, Applied, Operation};
use tokio_postgres::types::Type;

use super::{
    columns::bigint,
    counters::{self, Counter},
};
use crate::postgres::{
    connection::{Connection, EXPECT_COMMIT, Parameter},
    failure::Failure,
};

/// The `due` of a row without a record. The index on `due` then finds the claims that crashed nodes have left,
/// whereas an index on `record` would have to be updated by every write.
pub(super) const NO_RECORD: i64 = -1;
/// The bytes of records that the claims of one statement may return, so that its result fits a socket's buffer.
const RETURNED_BYTES_MAX: i64 = 16 << 10;

/// One plan serves all batches, and must still be good after an empty table has grown.
pub(super) const PLANNING: &str =
    "SET LOCAL plan_cache_mode = force_generic_plan; SET LOCAL enable_seqscan = off; SET LOCAL jit = off";

/// A part of the statement: common table expressions, and a column of the result.
/// Each part that changes entities first waits for an import, which holds the advisory lock.
struct Part {
    expressions: &'static str,
    results: &'static str,
}

/// A record that exceeds its share of the result is returned as empty.
const CLAIMS: Part = Part {
    expressions: "claimed AS (
        INSERT INTO qmesh_entities (store, key, token, claimed, due)
        SELECT $1, key, $3, now(), $15 FROM pg_advisory_xact_lock_shared($1), unnest($2) AS key
        ON CONFLICT (store, key) DO UPDATE SET token = excluded.token, claimed = excluded.claimed
        RETURNING key, CASE WHEN octet_length(record) > $21 / cardinality($2) THEN '' ELSE record END AS record)",
    results: "ARRAY(SELECT record FROM claimed ORDER BY key) AS claimed, ",
};
/// Each row is found by a subquery with its whole primary key. With a join or `key = ANY`, the planner scans
/// all rows of the store until the table has statistics. `OFFSET 0` makes it run the subquery only once.
const WRITES: Part = Part {
    expressions: "written AS (
        UPDATE qmesh_entities AS e SET token = $20, claimed = now(), record = op.record, due = op.due
        FROM (
            SELECT op.*, (SELECT ctid FROM qmesh_entities WHERE store = $1 AND key = op.key) AS place
            FROM pg_advisory_xact_lock_shared($1),
                unnest($4, $5, $6, $7) WITH ORDINALITY AS op (key, token, record, due, number)
            OFFSET 0) AS op
        WHERE e.ctid = op.place AND e.token IN (op.token, $20)
        RETURNING e.key, number)",
    results: "ARRAY(SELECT number::oid FROM written) AS written, ",
};
const COUNTER: Part =
    Part { expressions: counters::INCREMENT, results: "(SELECT count FROM counted) AS counted, " };
const REPLIES: Part = Part {
    expressions: "replied AS (
        INSERT INTO qmesh_replies SELECT $1, new.* FROM unnest($8, $9, $10, $11) AS new (key, id, expires, reply)
        WHERE new.key IN (SELECT key FROM written)
        ON CONFLICT (store, key, id) DO UPDATE SET expires = excluded.expires, reply = excluded.reply)",
    results: "",
};
/// A null content deletes its row.
const ROWS: Part = Part {
    expressions: "changed_rows AS (
        SELECT * FROM unnest($16, $17, $18) AS new (key, id, content) WHERE new.key IN (SELECT key FROM written)
    ), set_rows AS (
        INSERT INTO qmesh_entity_rows SELECT $1, * FROM changed_rows WHERE content IS NOT NULL
        ON CONFLICT (store, key, id) DO UPDATE SET content = excluded.content
    ), deleted_rows AS (
        DELETE FROM qmesh_entity_rows WHERE ctid = ANY (ARRAY(
            SELECT (SELECT ctid FROM qmesh_entity_rows WHERE store = $1 AND key = gone.key AND id = gone.id)
            FROM changed_rows AS gone WHERE content IS NULL)))",
    results: "",
};
const CLEARED_ROWS: Part = Part {
    expressions: "cleared_rows AS (
        DELETE FROM qmesh_entity_rows WHERE ctid = ANY (ARRAY(
            SELECT unnest(ARRAY(SELECT ctid FROM qmesh_entity_rows WHERE store = $1 AND key = written.key))
            FROM written WHERE key = ANY ($19))))",
    results: "",
};
const CHECKS: Part = Part {
    expressions: "checked AS (
        SELECT * FROM unnest($12, $13, $14) WITH ORDINALITY AS op (key, token, releases, number)
        WHERE op.token = (SELECT token FROM qmesh_entities WHERE store = $1 AND key = op.key))",
    results: "ARRAY(SELECT number::oid FROM checked) AS checked, ",
};
/// The outer conditions are evaluated again if a claim changes the row meanwhile.
const RELEASES: Part = Part {
    expressions: "released AS (
        DELETE FROM qmesh_entities WHERE record IS NULL AND token = ANY ($13) AND ctid = ANY (ARRAY(
            SELECT (SELECT ctid FROM qmesh_entities WHERE store = $1 AND key = checked.key)
            FROM pg_advisory_xact_lock_shared($1), checked WHERE releases)))",
    results: "",
};

/// The arrays of a statement.
#[derive(Default)]
pub(super) struct Statement<'a> {
    claims: Keys<'a>,
    writes: Keys<'a>,
    records: Vec<Option<&'a [u8]>>,
    dues: Vec<Option<i64>>,
    replies: Children<'a>,
    expiries: Vec<i64>,
    rows: Children<'a>,
    cleared: Vec<&'a [u8]>,
    checks: Keys<'a>,
    releases: Vec<bool>,
}

/// The operations of one kind.
#[derive(Default)]
struct Keys<'a> {
    /// Their positions among all operations.
    positions: Vec<usize>,
    keys: Vec<&'a [u8]>,
    tokens: Vec<i64>,
}

/// Replies or rows.
#[derive(Default)]
struct Children<'a> {
    keys: Vec<&'a [u8]>,
    ids: Vec<&'a [u8]>,
    contents: Vec<Option<&'a [u8]>>,
}

// === impl Statement ===

impl<'a> Statement<'a> {
    pub(super) fn new(operations: &'a [Operation]) -> Self {
        let (mut new, mut sorted) = (Self::default(), Vec::from_iter(operations.iter().enumerate()));
        // Claims return their records in this order. It also makes deadlocks rare.
        sorted.sort_unstable_by_key(|(_, operation)| &operation.key);
        for (position, Operation { key, action }) in sorted {
            let (kind, token) = match action {
                Action::Claim => (&mut new.claims, None),
                Action::Check(token) | Action::Release(token) => {
                    new.releases.push(matches!(action, Action::Release(_)));
                    (&mut new.checks, Some(token.cast_signed()))
                }
                Action::Write(token, write) => {
                    new.records.push(write.record.as_deref());
                    new.dues.push(write.record.as_ref().map_or(Some(NO_RECORD), |_| write.due.map(bigint)));
                    for reply in &write.replies {
                        new.replies.push(key, &reply.id, Some(&reply.bytes));
                        new.expiries.push(bigint(reply.expires));
                    }
                    write.rows.iter().for_each(|(id, content)| new.rows.push(key, id, content.as_deref()));
                    new.cleared.extend(write.clears_rows.then_some(key.as_bytes()));
                    (&mut new.writes, Some(token.cast_signed()))
                }
            };
            kind.positions.push(position);
            kind.keys.push(key.as_bytes());
            kind.tokens.extend(token);
        }
        new
    }

    /// Runs the statement and commits. Claims and writes store the given tokens. Also returns the counter after a
    /// write.
    pub(super) async fn commit(
        &self,
        connection: &Connection,
        store: i64,
        claim_token: i64,
        write_token: i64,
        counter: &Counter,
    ) -> Result<(Vec<Applied>, Option<u64>), Failure> {
        let Self { claims, writes, replies, rows, checks, .. } = self;
        let lane = counter.lane.to_string();
        let parameters: [Parameter<'_>; 24] = [
            (&store, Type::INT8),
            (&claims.keys, Type::BYTEA_ARRAY),
            (&claim_token, Type::INT8),
            (&writes.keys, Type::BYTEA_ARRAY),
            (&writes.tokens, Type::INT8_ARRAY),
            (&self.records, Type::BYTEA_ARRAY),
            (&self.dues, Type::INT8_ARRAY),
            (&replies.keys, Type::BYTEA_ARRAY),
            (&replies.ids, Type::BYTEA_ARRAY),
            (&self.expiries, Type::INT8_ARRAY),
            (&replies.contents, Type::BYTEA_ARRAY),
            (&checks.keys, Type::BYTEA_ARRAY),
            (&checks.tokens, Type::INT8_ARRAY),
            (&self.releases, Type::BOOL_ARRAY),
            (&NO_RECORD, Type::INT8),
            (&rows.keys, Type::BYTEA_ARRAY),
            (&rows.ids, Type::BYTEA_ARRAY),
            (&rows.contents, Type::BYTEA_ARRAY),
            (&self.cleared, Type::BYTEA_ARRAY),
            (&write_token, Type::INT8),
            (&RETURNED_BYTES_MAX, Type::INT8),
            (&counter.writer.as_bytes(), Type::BYTEA),
            (&lane.as_bytes(), Type::BYTEA),
            (&bigint(counter.count), Type::INT8),
        ];
        let row = connection.commit_with_prepared(&self.text(), &parameters).await?.pop();
        let row = row.ok_or_else(|| Failure::Permanent("a commit has returned no result".to_owned()))?;
        let mut results = vec![Applied::Fenced; claims.keys.len() + writes.keys.len() + checks.keys.len()];
        if !claims.keys.is_empty() {
            for (position, record) in
                claims.positions.iter().zip(row.try_get::<_, Vec<Option<&[u8]>>>("claimed")?)
            {
                results[*position] =
                    Applied::Claimed(claim_token.cast_unsigned(), record.map(Bytes::copy_from_slice));
            }
        }
        for (kind, column) in [(writes, "written"), (checks, "checked")] {
            if !kind.keys.is_empty() {
                for number in row.try_get::<_, Vec<u32>>(column)? {
                    results[kind.positions[number as usize - 1]] = Applied::Done;
                }
            }
        }
        let count = if writes.keys.is_empty() { None } else { row.try_get::<_, Option<i64>>("counted")? };
        Ok((results, count.map(i64::cast_unsigned)))
    }

    /// Joins the parts that are needed. Planning all of them takes longer than writing 32 rows.
    fn text(&self) -> String {
        let parts = [
            (!self.claims.keys.is_empty()).then_some(CLAIMS),
            (!self.writes.keys.is_empty()).then_some(WRITES),
            (!self.writes.keys.is_empty()).then_some(COUNTER),
            (!self.replies.keys.is_empty()).then_some(REPLIES),
            (!self.rows.keys.is_empty()).then_some(ROWS),
            (!self.cleared.is_empty()).then_some(CLEARED_ROWS),
            (!self.checks.keys.is_empty()).then_some(CHECKS),
            self.releases.contains(&true).then_some(RELEASES),
        ];
        let (expressions, results): (Vec<_>, String) =
            parts.into_iter().flatten().map(|part| (part.expressions, part.results)).unzip();
        format!("WITH {} SELECT {results}{EXPECT_COMMIT}", expressions.join(", "))
    }
}

// === impl Children ===

impl<'a> Children<'a> {
    fn push(&mut self, key: &'a str, id: &'a str, content: Option<&'a [u8]>) {
        self.keys.push(key.as_bytes());
        self.ids.push(id.as_bytes());
        self.contents.push(content);
    }
}
