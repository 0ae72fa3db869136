//! One statement that applies the operations of many entities.

use std::collections::HashMap;

use qmesh::durable::{Action, Applied, Operation};
use tokio_postgres::types::Type;

use super::{Parameter, bigint, bytes, link::Link};
use crate::postgres::failure::Failure;

/// The `due` of a row without a record. The index on `due` then finds the claims that crashed nodes have left,
/// whereas an index on `record` would have to be updated by every write.
pub(super) const NO_RECORD: i64 = -1;

/// A part of the statement: common table expressions, and the query for the keys whose operation took effect.
/// Each part that changes entities first waits for an import, which holds the advisory lock.
struct Part {
    expressions: &'static str,
    results: &'static str,
}

const CLAIMS: Part = Part {
    expressions: "claimed AS (
        INSERT INTO qmesh_entities (store, key, token, claimed, due)
        SELECT $1, key, token, now(), $15 FROM pg_advisory_xact_lock_shared($1), unnest($2, $3) AS op (key, token)
        ON CONFLICT (store, key) DO UPDATE SET token = excluded.token, claimed = excluded.claimed
        RETURNING key, record)",
    results: "SELECT key, record FROM claimed UNION ALL ",
};
/// Each row is found by a subquery with its whole primary key. With a join or `key = ANY`, the planner scans
/// all rows of the store until the table has statistics.
const WRITES: Part = Part {
    expressions: "written AS (
        UPDATE qmesh_entities AS e SET record = op.record, due = op.due
        FROM unnest($4, $5, $6, $7) AS op (key, token, record, due)
        WHERE e.key = op.key AND e.token = op.token AND e.ctid = ANY (ARRAY(
            SELECT (SELECT ctid FROM qmesh_entities WHERE store = $1 AND key = k)
            FROM pg_advisory_xact_lock_shared($1), unnest($4) AS k))
        RETURNING e.key)",
    results: "SELECT key, NULL::bytea FROM written UNION ALL ",
};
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
        DELETE FROM qmesh_entity_rows WHERE store = $1 AND key = ANY (ARRAY(
            SELECT key FROM written WHERE key = ANY ($19))))",
    results: "",
};
const CHECKS: Part = Part {
    expressions: "checked AS (
        SELECT * FROM unnest($12, $13, $14) AS op (key, token, releases)
        WHERE op.token = (SELECT token FROM qmesh_entities WHERE store = $1 AND key = op.key))",
    results: "SELECT key, NULL::bytea FROM checked UNION ALL ",
};
/// The outer conditions are evaluated again if a claim changes the row meanwhile.
const RELEASES: Part = Part {
    expressions: "released AS (
        DELETE FROM qmesh_entities WHERE record IS NULL AND token = ANY ($13) AND ctid = ANY (ARRAY(
            SELECT (SELECT ctid FROM qmesh_entities WHERE store = $1 AND key = checked.key)
            FROM pg_advisory_xact_lock_shared($1), checked WHERE releases)))",
    results: "",
};
/// The last row of the result, which makes the commit synchronous.
const SYNC: &str = "SELECT NULL, set_config('synchronous_commit', 'on', true)::bytea
    WHERE current_setting('synchronous_commit') <> 'remote_apply'";

/// The arrays of keys and tokens for one kind of operation.
#[derive(Default)]
struct Keys<'a>(Vec<&'a [u8]>, Vec<i64>);

/// The arrays for rows of `qmesh_replies`.
#[derive(Default)]
pub(super) struct Replies<'a> {
    keys: Vec<&'a [u8]>,
    ids: Vec<&'a [u8]>,
    expiries: Vec<i64>,
    bytes: Vec<&'a [u8]>,
}

/// The arrays for `qmesh_entity_rows`.
#[derive(Default)]
pub(super) struct Rows<'a> {
    keys: Vec<&'a [u8]>,
    ids: Vec<&'a [u8]>,
    contents: Vec<Option<&'a [u8]>>,
}

impl<'a> Rows<'a> {
    pub(super) fn push(&mut self, key: &'a str, id: &'a str, content: Option<&'a [u8]>) {
        self.keys.push(key.as_bytes());
        self.ids.push(id.as_bytes());
        self.contents.push(content);
    }

    pub(super) fn parameters(&self) -> [Parameter<'_>; 3] {
        [(&self.keys, Type::BYTEA_ARRAY), (&self.ids, Type::BYTEA_ARRAY), (&self.contents, Type::BYTEA_ARRAY)]
    }
}

impl<'a> Keys<'a> {
    fn push(&mut self, key: &'a str, token: u64) {
        self.0.push(key.as_bytes());
        self.1.push(token.cast_signed());
    }

    fn parameters(&self) -> [Parameter<'_>; 2] {
        [(&self.0, Type::BYTEA_ARRAY), (&self.1, Type::INT8_ARRAY)]
    }
}

impl<'a> Replies<'a> {
    pub(super) fn push(&mut self, key: &'a str, reply: &'a qmesh::durable::StoredReply) {
        self.keys.push(key.as_bytes());
        self.ids.push(reply.id.as_bytes());
        self.expiries.push(bigint(reply.expires));
        self.bytes.push(&reply.bytes);
    }

    pub(super) fn parameters(&self) -> [Parameter<'_>; 4] {
        let Self { keys, ids, expiries, bytes } = self;
        [
            (keys, Type::BYTEA_ARRAY),
            (ids, Type::BYTEA_ARRAY),
            (expiries, Type::INT8_ARRAY),
            (bytes, Type::BYTEA_ARRAY),
        ]
    }
}

/// Joins the parts that a commit needs. Planning all of them takes longer than writing 32 rows.
fn statement(parts: [Option<Part>; 7]) -> String {
    let (expressions, results): (Vec<_>, String) =
        parts.into_iter().flatten().map(|part| (part.expressions, part.results)).unzip();
    format!("WITH {} {results}{SYNC}", expressions.join(", "))
}

pub(super) async fn run(link: &Link, store: i64, operations: &[Operation]) -> Result<Vec<Applied>, Failure> {
    if operations.is_empty() {
        return Ok(Vec::new());
    }
    // Random tokens stay unique even if the database loses a claim in a crash. Imported rows have the token 0.
    let token = rand::random::<u64>() | 1;
    let [mut claims, mut writes, mut checks] = <[Keys<'_>; 3]>::default();
    let (mut records, mut dues, mut releases, mut replies) = (vec![], vec![], vec![], Replies::default());
    let (mut changed_rows, mut cleared) = (Rows::default(), vec![]);
    for Operation { key, action } in operations {
        match action {
            Action::Claim => claims.push(key, token),
            Action::Check(token) | Action::Release(token) => {
                checks.push(key, *token);
                releases.push(matches!(action, Action::Release(_)));
            }
            Action::Write(token, write) => {
                writes.push(key, *token);
                records.push(write.record.as_deref());
                dues.push(write.record.as_ref().map_or(Some(NO_RECORD), |_| write.due.map(bigint)));
                write.replies.iter().for_each(|reply| replies.push(key, reply));
                write.rows.iter().for_each(|(id, content)| changed_rows.push(key, id, content.as_deref()));
                cleared.extend(write.clears_rows.then_some(key.as_bytes()));
            }
        }
    }
    let parameters: [&[Parameter<'_>]; 9] = [
        &[(&store, Type::INT8)],
        &claims.parameters(),
        &writes.parameters(),
        &[(&records, Type::BYTEA_ARRAY), (&dues, Type::INT8_ARRAY)],
        &replies.parameters(),
        &checks.parameters(),
        &[(&releases, Type::BOOL_ARRAY), (&NO_RECORD, Type::INT8)],
        &changed_rows.parameters(),
        &[(&cleared, Type::BYTEA_ARRAY)],
    ];
    let statement = statement([
        (!claims.0.is_empty()).then_some(CLAIMS),
        (!writes.0.is_empty()).then_some(WRITES),
        (!replies.keys.is_empty()).then_some(REPLIES),
        (!changed_rows.keys.is_empty()).then_some(ROWS),
        (!cleared.is_empty()).then_some(CLEARED_ROWS),
        (!checks.0.is_empty()).then_some(CHECKS),
        releases.contains(&true).then_some(RELEASES),
    ]);
    let rows = link.query(&statement, &parameters.concat()).await?;
    let effect = |row| Ok((tokio_postgres::Row::try_get::<_, Option<&[u8]>>(row, 0)?, bytes(row, 1)?));
    let mut effects: HashMap<_, _> = rows.iter().map(effect).collect::<Result<_, tokio_postgres::Error>>()?;
    let results =
        operations.iter().map(|Operation { key, action }| match effects.remove(&Some(key.as_bytes())) {
            None => Applied::Fenced,
            Some(record) if *action == Action::Claim => Applied::Claimed(token, record),
            Some(_) => Applied::Done,
        });
    Ok(results.collect())
}
