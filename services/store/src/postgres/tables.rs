//! The tables, their format, and the identity of the store.

use std::sync::Arc;

use tokio_postgres::{Client, Row, types::Type};

use super::{
    connection::{Connection, EXPECT_COMMIT},
    failure::Failure,
    link::HAS_ASYNCHRONOUS_STANDBYS,
    shards::{self, SHARD_FORMAT},
};
use crate::format::check_format;

/// The format version that this build writes. Later versions of qmesh must still be able to read it.
const FORMAT: u32 = 1;
/// The name of a special row of `qmesh_mailboxes`, whose `holder` column stores the store's identity. The
/// name cannot collide with a mailbox, because mailbox names contain no spaces. The row is never cleaned up,
/// because its `since` timestamp is `infinity`, and no version of qmesh deletes such a row.
pub(super) const ID_ROW: &str = "qmesh store id";

/// Prevents instances that start at the same time from racing to create the tables.
const LOCK: &str = "SELECT pg_advisory_xact_lock(hashtext('qmesh_mailboxes'))";
const TABLES: [&str; 3] = ["qmesh_format", "qmesh_mailboxes", "qmesh_rows"];
/// `to_regclass` would miss a table that was created while this transaction waited for an advisory lock.
const MISSING: &str = "
    SELECT wanted FROM unnest($1) AS wanted
    WHERE NOT EXISTS (SELECT FROM pg_class WHERE relname = wanted::name AND pg_table_is_visible(oid))";
/// Creates the tables. This needs the privilege CREATE even if they exist.
const CREATE: &str = "
    CREATE TABLE IF NOT EXISTS qmesh_format (version integer PRIMARY KEY);
    CREATE TABLE IF NOT EXISTS qmesh_mailboxes (name text PRIMARY KEY, holder bigint NOT NULL, since timestamptz NOT NULL);
    CREATE TABLE IF NOT EXISTS qmesh_rows (
        mailbox text, at bigint, origin integer, entry bytea NOT NULL, body bytea NOT NULL,
        PRIMARY KEY (mailbox, at, origin)
    )";
const NEW_ID: &str = "INSERT INTO qmesh_mailboxes VALUES ($1, $2, 'infinity') ON CONFLICT DO NOTHING";
/// The number in a special row, or null without that row.
pub(super) const HOLDER: &str = "SELECT (SELECT holder FROM qmesh_mailboxes WHERE name = $1)";

/// The owner is in the name of another special row, after this prefix. The lock orders its changes.
const OWNER_ROW: &str = "qmesh owner ";
const OWNER: &str = "
    SELECT (SELECT substr(name, length($1) + 1) FROM qmesh_mailboxes WHERE starts_with(name, $1) LIMIT 1),
        has_table_privilege('qmesh_rows', 'INSERT') AND has_table_privilege('qmesh_rows', 'UPDATE')";
const SWAP_OWNER: &str = "
    WITH earlier AS (DELETE FROM qmesh_mailboxes WHERE name = $1 || $2 RETURNING 1)
    INSERT INTO qmesh_mailboxes SELECT $1 || $3, 0, 'infinity'
    WHERE EXISTS (SELECT FROM earlier) OR NOT EXISTS (SELECT FROM qmesh_mailboxes WHERE starts_with(name, $1))";

/// Checks the tables within a transaction and returns the store's identity. `known` is the identity from an
/// earlier connection. If it is `None`, this also creates the tables in an empty database, and assigns an
/// identity if the store has none.
pub(super) async fn open(client: &Client, known: Option<u64>, is_shard: bool) -> Result<u64, Failure> {
    client.batch_execute(LOCK).await?;
    if !is_shard {
        shards::check_is_none(client).await?;
    }
    let latest = if is_shard { SHARD_FORMAT } else { FORMAT };
    let mut missing = missing(client, &TABLES).await?;
    if missing == TABLES && known.is_none() {
        client.batch_execute(CREATE).await?;
        missing.clear();
    }
    // Check the format before reporting missing tables, because a later format may have other tables.
    if missing.iter().all(|name| name != TABLES[0]) {
        check_format(format(client, latest).await?, latest)
            .map_err(|why| Failure::Permanent(why.to_string()))?;
    }
    if !missing.is_empty() {
        let missing = missing.join(", ");
        return Err(Failure::Permanent(format!(
            "mailbox tables are missing ({missing}); restore the database"
        )));
    }
    let new: u64 = rand::random();
    if known.is_none() {
        client.query_typed(NEW_ID, &[(&ID_ROW, Type::TEXT), (&new.cast_signed(), Type::INT8)]).await?;
    }
    let found = client.query_typed_one(HOLDER, &[(&ID_ROW, Type::TEXT)]).await?;
    check_id(found.try_get(0)?, known)
}

/// Those of `tables` that do not exist.
pub(super) async fn missing(client: &Client, tables: &[&str]) -> Result<Vec<String>, tokio_postgres::Error> {
    client
        .query_typed(MISSING, &[(&tables, Type::TEXT_ARRAY)])
        .await?
        .iter()
        .map(|row| row.try_get(0))
        .collect()
}

/// Returns the identity that was `found`, or fails if it differs from `known`.
pub(super) fn check_id(found: Option<i64>, known: Option<u64>) -> Result<u64, Failure> {
    found.map(i64::cast_unsigned).filter(|found| known.is_none_or(|known| known == *found)).ok_or_else(|| {
        let why = "this is not the database that the node started with; restore the original database, or \
                   check the hosts of the URL and restart the node";
        Failure::Permanent(why.to_owned())
    })
}

/// Replaces the owner if it is `expected`, and commits.
pub(super) async fn swap_owner(
    connection: Arc<Connection>,
    expected: &str,
    new: &str,
) -> Result<(), Failure> {
    connection.client.batch_execute(&format!("{LOCK}, {EXPECT_COMMIT}")).await?;
    connection
        .commit_with(SWAP_OWNER, &[(&OWNER_ROW, Type::TEXT), (&expected, Type::TEXT), (&new, Type::TEXT)])
        .await
        .map(drop)
}

/// Returns a row for [`owner_in`], which also tells about the standbys.
pub(super) async fn owner(connection: Arc<Connection>) -> Result<Row, Failure> {
    let query = format!("{OWNER}, {HAS_ASYNCHRONOUS_STANDBYS}");
    Ok(connection.client.query_typed_one(&query, &[(&OWNER_ROW, Type::TEXT)]).await?)
}

/// Reads a row with the owner of a store, and whether the role may write to it. So a node without calls notices
/// revoked privileges too.
pub(super) fn owner_in(row: &Row) -> Result<String, Failure> {
    if !row.try_get::<_, bool>(1)? {
        let why =
            "permission denied to write to the tables; give the role the grants of docs/operate/postgres.md";
        return Err(Failure::Permanent(why.to_owned()));
    }
    Ok(row.try_get::<_, Option<String>>(0)?.unwrap_or_default())
}

/// Returns the format of the tables. New tables get the latest format.
async fn format(client: &Client, latest: u32) -> Result<u32, tokio_postgres::Error> {
    let found = client.query_typed_one("SELECT max(version) FROM qmesh_format", &[]).await?;
    if let Some(found) = found.try_get::<_, Option<i32>>(0)? {
        return Ok(found.cast_unsigned());
    }
    let first = "INSERT INTO qmesh_format VALUES ($1) ON CONFLICT DO NOTHING";
    client.query_typed(first, &[(&latest.cast_signed(), Type::INT4)]).await?;
    Ok(latest)
}
