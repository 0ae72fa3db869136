//! The statements that read and change the rows of mailboxes.
//!
//! The table `qmesh_mailboxes` records which instance owns each mailbox. Each batch locks its
//! mailboxes' rows in that table, which fences off an instance that has lost a mailbox.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use tokio_postgres::types::Type;

use super::{
    connection::{Connection, EXPECT_COMMIT, Parameter},
    failure::Failure,
    session::Session,
};
use crate::mailbox::{Applied, Batch, Change, Row, RowKey, Seq};

/// Maximum rows loaded in one transaction. The next transaction continues from there.
pub(super) const PAGE_ROWS_MAX: usize = 4096;

/// Lists all mailboxes, using one index lookup per mailbox.
const NAMES: &str = "
    WITH RECURSIVE names (name) AS (
        SELECT min(mailbox) FROM qmesh_rows
        UNION ALL
        SELECT (SELECT min(mailbox) FROM qmesh_rows WHERE mailbox > name) FROM names WHERE name IS NOT NULL
    )
    SELECT name FROM names WHERE name IS NOT NULL";
const FORGET_EMPTY: &str = "
    DELETE FROM qmesh_mailboxes WHERE name IN (
        SELECT name FROM qmesh_mailboxes m WHERE since < now() - interval '1 hour'
        AND NOT EXISTS (SELECT FROM qmesh_rows WHERE mailbox = m.name) FOR UPDATE SKIP LOCKED)";
const TAKE_OWNERSHIP: &str = "INSERT INTO qmesh_mailboxes VALUES ($1, $2, now()) ON CONFLICT (name) DO UPDATE SET holder = $2, since = now()";
const OWNED: &str = "SELECT name FROM qmesh_mailboxes WHERE name = ANY($1) AND holder = $2";
const DELETE: &str = ", deleted AS (
    DELETE FROM qmesh_rows WHERE (mailbox, at, origin) IN (SELECT * FROM unnest($3, $4, $5)))";
const SET: &str = ", set_rows AS (
    INSERT INTO qmesh_rows SELECT * FROM unnest($6, $7, $8, $9, $10)
    ON CONFLICT (mailbox, at, origin) DO UPDATE SET entry = excluded.entry, body = excluded.body)";
const SET_ENTRY: &str = ", set_entries AS (
    INSERT INTO qmesh_rows SELECT *, ''::bytea FROM unnest($11, $12, $13, $14)
    ON CONFLICT (mailbox, at, origin) DO UPDATE SET entry = excluded.entry)";
const READ: &str = "
    SELECT r.entry, r.body FROM unnest($1, $2, $3) WITH ORDINALITY AS k (mailbox, at, origin, number)
    LEFT JOIN qmesh_rows r USING (mailbox, at, origin) ORDER BY number";
/// Reads a page of rows. It masks the column `origin`, which is signed, because [`Seq`] orders it as
/// unsigned.
const PAGE: &str = "
    SELECT at, origin, entry FROM qmesh_rows
    WHERE mailbox = $1 AND at >= $2 AND (at > $2 OR origin & 4294967295 > $3)
    ORDER BY at, origin & 4294967295 LIMIT $4";
/// Forces an index scan. If the planner's statistics predate the growth of a mailbox, the planner would
/// otherwise sort the whole mailbox for each page.
const BY_INDEX: &str = "SET LOCAL enable_sort = off";

/// A batch with one change for each row.
pub(super) struct Merged<'a> {
    /// The id of the session.
    holder: i64,
    mailboxes: BTreeSet<&'a str>,
    changes: BTreeMap<&'a RowKey, Change>,
    reads: &'a [RowKey],
}

/// Rows as the arrays of a statement.
#[derive(Default)]
struct Columns<'a> {
    mailboxes: Vec<&'a str>,
    ats: Vec<i64>,
    origins: Vec<i32>,
    entries: Vec<&'a [u8]>,
    bodies: Vec<&'a [u8]>,
}

/// The names of all mailboxes that have rows.
pub(super) async fn names(connection: Arc<Connection>) -> Result<Vec<String>, Failure> {
    connection.client.query_typed(NAMES, &[]).await?.iter().map(|row| Ok(row.try_get(0)?)).collect()
}

/// Deletes the rows of `qmesh_mailboxes` that are older than an hour and have no messages, and commits.
pub(super) async fn forget_empty(connection: Arc<Connection>) -> Result<(), Failure> {
    let statement = format!("WITH forgotten AS ({FORGET_EMPTY}) SELECT {EXPECT_COMMIT}");
    connection.commit_with(&statement, &[]).await.map(drop)
}

/// Takes ownership of a mailbox for the session `holder`, and commits.
pub(super) async fn take(connection: Arc<Connection>, holder: i64, mailbox: &str) -> Result<(), Failure> {
    let statement = format!("{TAKE_OWNERSHIP} RETURNING {EXPECT_COMMIT}");
    connection.commit_with(&statement, &[(&mailbox, Type::TEXT), (&holder, Type::INT8)]).await.map(drop)
}

/// Returns the rows `after` a sequence number, without their bodies.
pub(super) async fn page(session: &Session, mailbox: &str, after: Option<Seq>) -> Result<Vec<Row>, Failure> {
    let (at, origin) = after.map_or((i64::MIN, -1), |seq| (seq.at.cast_signed(), i64::from(seq.origin)));
    let limit = (PAGE_ROWS_MAX as u64).cast_signed();
    let parameters: [Parameter<'_>; 4] =
        [(&mailbox, Type::TEXT), (&at, Type::INT8), (&origin, Type::INT8), (&limit, Type::INT8)];
    let rows = session.query(BY_INDEX, PAGE, &parameters).await?;
    let row = |row: &tokio_postgres::Row| {
        let seq = Seq {
            at: row.try_get::<_, i64>(0)?.cast_unsigned(),
            origin: row.try_get::<_, i32>(1)?.cast_unsigned(),
        };
        Ok(Row { seq, entry: row.try_get::<_, Vec<u8>>(2)?.into(), body: Bytes::new() })
    };
    rows.iter().map(row).collect()
}

/// Merges the changes of each row into one equivalent change.
fn last_changes(batch: &Batch) -> BTreeMap<&RowKey, Change> {
    let mut changes = BTreeMap::new();
    for (key, change) in &batch.changes {
        let mut change = change.clone();
        if let Change::Set { body: body @ None, .. } = &mut change {
            *body = match changes.remove(key) {
                Some(Change::Set { body, .. }) => body,
                Some(Change::Delete) => Some(Bytes::new()),
                None => None,
            };
        }
        changes.insert(key, change);
    }
    changes
}

// === impl Merged ===

impl<'a> Merged<'a> {
    pub(super) fn new(batch: &'a Batch, holder: i64) -> Self {
        let keys = batch.changes.iter().map(|(key, _)| key).chain(&batch.reads);
        let mailboxes = keys.map(|key| &*key.mailbox).collect();
        Self { holder, mailboxes, changes: last_changes(batch), reads: &batch.reads }
    }

    /// Returns the result that [`write`](Self::write) will have.
    pub(super) async fn read(&self, connection: Arc<Connection>) -> Result<Applied, Failure> {
        let (client, names, mut wanted) =
            (&connection.client, Vec::from_iter(&self.mailboxes), Columns::default());
        self.reads.iter().for_each(|key| wanted.add(key, None, None));
        let owner: [Parameter<'_>; 2] = [(&names, Type::TEXT_ARRAY), (&self.holder, Type::INT8)];
        let read = async {
            if self.reads.is_empty() {
                Ok(Vec::new())
            } else {
                client.query_typed(READ, &wanted.parameters()[..3]).await
            }
        };
        let (read, owned) = tokio::try_join!(biased; read, client.query_typed(OWNED, &owner))?;
        let owned = owned.iter().map(|row| row.try_get(0)).collect::<Result<BTreeSet<&str>, _>>()?;
        let mut rows = Vec::new();
        for (key, row) in self.reads.iter().zip(read) {
            let stored =
                |column: usize| row.try_get(column).map(|it: Option<&[u8]>| it.map(Bytes::copy_from_slice));
            let content = match self.changes.get(key).filter(|_| owned.contains(&*key.mailbox)) {
                None => stored(0)?.zip(stored(1)?),
                Some(Change::Delete) => None,
                Some(Change::Set { entry, body }) => {
                    Some((entry.clone(), body.clone().or(stored(1)?).unwrap_or_default()))
                }
            };
            rows.push(content.map(|(entry, body)| Row { seq: key.seq, entry, body }));
        }
        let lost = self.mailboxes.difference(&owned).map(|name| Arc::from(*name)).collect();
        Ok(Applied { rows, lost, free_bytes: None })
    }

    /// Changes the mailboxes that are not in the sorted list `lost`, and commits. If one of them has been taken
    /// over since the read, a division by zero rolls the transaction back.
    pub(super) async fn write(
        &self,
        connection: Arc<Connection>,
        lost: Vec<Arc<str>>,
    ) -> Result<(), Failure> {
        let is_owned = |name: &str| lost.binary_search_by(|other| (**other).cmp(name)).is_err();
        let names = Vec::from_iter(self.mailboxes.iter().filter(|name| is_owned(name)));
        let [mut deleted, mut set, mut set_entries] = <[Columns<'_>; 3]>::default();
        for (key, change) in self.changes.iter().filter(|(key, _)| is_owned(&key.mailbox)) {
            match change {
                Change::Delete => deleted.add(key, None, None),
                Change::Set { entry, body: None } => set_entries.add(key, Some(entry), None),
                Change::Set { entry, body: Some(body) } => set.add(key, Some(entry), Some(body)),
            }
        }
        let parts = [(&deleted, DELETE), (&set, SET), (&set_entries, SET_ENTRY)];
        let parts = parts.map(|(columns, part)| if columns.ats.is_empty() { "" } else { part }).concat();
        let statement = format!(
            "WITH owned AS ({OWNED} ORDER BY name FOR UPDATE) {parts}
             SELECT 1 / (count(*) = cardinality($1))::integer, {EXPECT_COMMIT} FROM owned"
        );
        let owner: &[Parameter<'_>] = &[(&names, Type::TEXT_ARRAY), (&self.holder, Type::INT8)];
        let parameters =
            [owner, &deleted.parameters()[..3], &set.parameters(), &set_entries.parameters()[..4]].concat();
        connection.commit_with(&statement, &parameters).await.map(drop)
    }
}

// === impl Columns ===

impl<'a> Columns<'a> {
    fn add(&mut self, key: &'a RowKey, entry: Option<&'a Bytes>, body: Option<&'a Bytes>) {
        self.mailboxes.push(&key.mailbox);
        self.ats.push(key.seq.at.cast_signed());
        self.origins.push(key.seq.origin.cast_signed());
        self.entries.extend(entry.map(|entry| &entry[..]));
        self.bodies.extend(body.map(|body| &body[..]));
    }

    fn parameters(&self) -> [Parameter<'_>; 5] {
        [
            (&self.mailboxes, Type::TEXT_ARRAY),
            (&self.ats, Type::INT8_ARRAY),
            (&self.origins, Type::INT4_ARRAY),
            (&self.entries, Type::BYTEA_ARRAY),
            (&self.bodies, Type::BYTEA_ARRAY),
        ]
    }
}
