//! The statements that read and change rows. Each function runs within a transaction.
//!
//! The table `qmesh_mailboxes` records which instance owns each mailbox. Each batch first locks its
//! mailboxes' rows in that table, which fences off an instance that has lost a mailbox.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tokio_postgres::{
    Client, Error,
    types::{ToSql, Type},
};

use crate::mailbox::{Applied, Batch, Change, Row, RowKey, Seq};

/// Maximum rows loaded in one transaction. The next transaction continues from there.
pub(super) const PAGE_ROWS_MAX: usize = 4096;

/// Lists all mailboxes, using one index lookup per mailbox. Also deletes the rows of `qmesh_mailboxes` that are
/// older than an hour and have no messages.
const NAMES: &str = "
    WITH RECURSIVE names (name) AS (
        SELECT min(mailbox) FROM qmesh_rows
        UNION ALL
        SELECT (SELECT min(mailbox) FROM qmesh_rows WHERE mailbox > name) FROM names WHERE name IS NOT NULL
    ), forgotten AS (
        DELETE FROM qmesh_mailboxes WHERE name IN (
            SELECT name FROM qmesh_mailboxes m WHERE since < now() - interval '1 hour'
            AND NOT EXISTS (SELECT FROM qmesh_rows WHERE mailbox = m.name) FOR UPDATE SKIP LOCKED
        )
    )
    SELECT name FROM names WHERE name IS NOT NULL";
const TAKE_OWNERSHIP: &str = "INSERT INTO qmesh_mailboxes VALUES ($1, $2, now()) ON CONFLICT (name) DO UPDATE SET holder = $2, since = now()";
const LOCK_OWNED: &str =
    "SELECT name FROM qmesh_mailboxes WHERE name = ANY($1) AND holder = $2 ORDER BY name FOR UPDATE";
const DELETE: &str =
    "DELETE FROM qmesh_rows WHERE (mailbox, at, origin) IN (SELECT * FROM unnest($1, $2, $3))";
const SET: &str = "
    INSERT INTO qmesh_rows SELECT * FROM unnest($1, $2, $3, $4, $5)
    ON CONFLICT (mailbox, at, origin) DO UPDATE SET entry = excluded.entry, body = excluded.body";
const SET_ENTRY: &str = "
    INSERT INTO qmesh_rows SELECT *, ''::bytea FROM unnest($1, $2, $3, $4)
    ON CONFLICT (mailbox, at, origin) DO UPDATE SET entry = excluded.entry";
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
pub(super) async fn names(client: &Client) -> Result<Vec<String>, Error> {
    client.query_typed(NAMES, &[]).await?.iter().map(|row| row.try_get(0)).collect()
}

/// Returns the rows `after` a sequence number, without their bodies. The first page takes ownership of the
/// mailbox for `holder`, which is the id of the session.
pub(super) async fn page(
    client: &Client,
    holder: i64,
    mailbox: &str,
    after: Option<Seq>,
) -> Result<Vec<Row>, Error> {
    if after.is_none() {
        client.query_typed(TAKE_OWNERSHIP, &[(&mailbox, Type::TEXT), (&holder, Type::INT8)]).await?;
    }
    let (at, origin) = after.map_or((i64::MIN, -1), |seq| (seq.at.cast_signed(), i64::from(seq.origin)));
    let limit = (PAGE_ROWS_MAX as u64).cast_signed();
    let parameters: [(&(dyn ToSql + Sync), Type); 4] =
        [(&mailbox, Type::TEXT), (&at, Type::INT8), (&origin, Type::INT8), (&limit, Type::INT8)];
    let ((), rows) =
        tokio::try_join!(biased; client.batch_execute(BY_INDEX), client.query_typed(PAGE, &parameters))?;
    let row = |row: &tokio_postgres::Row| {
        let seq = Seq {
            at: row.try_get::<_, i64>(0)?.cast_unsigned(),
            origin: row.try_get::<_, i32>(1)?.cast_unsigned(),
        };
        Ok(Row { seq, entry: row.try_get::<_, Vec<u8>>(2)?.into(), body: Bytes::new() })
    };
    rows.iter().map(row).collect()
}

/// Applies the changes to the mailboxes that `holder` owns, then performs the reads.
pub(super) async fn apply(client: &Client, holder: i64, batch: &Batch) -> Result<Applied, Error> {
    let changed = batch.changes.iter().map(|(key, _)| key);
    let names: BTreeSet<_> = changed.chain(&batch.reads).map(|key| &key.mailbox).collect();
    let texts: Vec<&str> = names.iter().map(|name| &***name).collect();
    let owned = client.query_typed(LOCK_OWNED, &[(&texts, Type::TEXT_ARRAY), (&holder, Type::INT8)]).await?;
    let owned = owned.iter().map(|row| row.try_get(0)).collect::<Result<BTreeSet<&str>, _>>()?;
    let (mut deleted, mut set, mut set_entries) = <(Columns<'_>, Columns<'_>, Columns<'_>)>::default();
    let changes = last_changes(batch);
    for (key, change) in changes.iter().filter(|(key, _)| owned.contains(&*key.mailbox)) {
        match change {
            Change::Delete => deleted.add(key, None, None),
            Change::Set { entry, body: None } => set_entries.add(key, Some(entry), None),
            Change::Set { entry, body: Some(body) } => set.add(key, Some(entry), Some(body)),
        }
    }
    let mut wanted = Columns::default();
    batch.reads.iter().for_each(|key| wanted.add(key, None, None));
    let (_, _, _, read) = tokio::try_join!(
        biased;
        deleted.run(client, DELETE),
        set.run(client, SET),
        set_entries.run(client, SET_ENTRY),
        wanted.run(client, READ)
    )?;
    let mut rows = Vec::new();
    for (key, row) in batch.reads.iter().zip(read) {
        let (entry, body): (Option<Vec<u8>>, Option<Vec<u8>>) = (row.try_get(0)?, row.try_get(1)?);
        rows.push(entry.zip(body).map(|(entry, body)| Row {
            seq: key.seq,
            entry: entry.into(),
            body: body.into(),
        }));
    }
    let lost = names.into_iter().filter(|name| !owned.contains(&***name)).cloned().collect();
    Ok(Applied { rows, lost, free_bytes: None })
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

// === impl Columns ===

impl<'a> Columns<'a> {
    fn add(&mut self, key: &'a RowKey, entry: Option<&'a Bytes>, body: Option<&'a Bytes>) {
        self.mailboxes.push(&key.mailbox);
        self.ats.push(key.seq.at.cast_signed());
        self.origins.push(key.seq.origin.cast_signed());
        self.entries.extend(entry.map(|entry| &entry[..]));
        self.bodies.extend(body.map(|body| &body[..]));
    }

    /// Runs a statement with the columns that have values, unless there are no rows.
    async fn run(&self, client: &Client, statement: &str) -> Result<Vec<tokio_postgres::Row>, Error> {
        if self.ats.is_empty() {
            return Ok(Vec::new());
        }
        let mut parameters: Vec<(&(dyn ToSql + Sync), Type)> = vec![
            (&self.mailboxes, Type::TEXT_ARRAY),
            (&self.ats, Type::INT8_ARRAY),
            (&self.origins, Type::INT4_ARRAY),
        ];
        for column in [&self.entries, &self.bodies].into_iter().filter(|column| !column.is_empty()) {
            parameters.push((column, Type::BYTEA_ARRAY));
        }
        client.query_typed(statement, &parameters).await
    }
}
