//! The tables, their format, and the identity of the store.

use tokio_postgres::{Client, types::Type};

use super::failure::Failure;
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
const MISSING: &str = "SELECT name FROM unnest($1) AS name WHERE to_regclass(name) IS NULL";
/// Creates the tables. This needs the privilege CREATE even if they exist.
const CREATE: &str = "
    CREATE TABLE IF NOT EXISTS qmesh_format (version integer PRIMARY KEY);
    CREATE TABLE IF NOT EXISTS qmesh_mailboxes (name text PRIMARY KEY, holder bigint NOT NULL, since timestamptz NOT NULL);
    CREATE TABLE IF NOT EXISTS qmesh_rows (
        mailbox text, at bigint, origin integer, entry bytea NOT NULL, body bytea NOT NULL,
        PRIMARY KEY (mailbox, at, origin)
    )";
const NEW_ID: &str = "INSERT INTO qmesh_mailboxes VALUES ($1, $2, 'infinity') ON CONFLICT DO NOTHING";
const ID: &str = "SELECT holder FROM qmesh_mailboxes WHERE name = $1";

/// Checks the tables within a transaction and returns the store's identity. `known` is the identity from an
/// earlier connection. If it is `None`, this also creates the tables in an empty database, and assigns an
/// identity if the store has none.
pub(super) async fn open(client: &Client, known: Option<u64>) -> Result<u64, Failure> {
    client.batch_execute(LOCK).await?;
    let missing = client.query_typed(MISSING, &[(&TABLES.as_slice(), Type::TEXT_ARRAY)]).await?;
    let mut missing = missing.iter().map(|row| row.try_get(0)).collect::<Result<Vec<&str>, _>>()?;
    if missing == TABLES && known.is_none() {
        client.batch_execute(CREATE).await?;
        missing.clear();
    }
    // Check the format before reporting missing tables, because a later format may have other tables.
    if !missing.contains(&TABLES[0]) {
        check_format(format(client).await?, FORMAT).map_err(|why| Failure::Permanent(why.to_string()))?;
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
    let found = client.query_typed_opt(ID, &[(&ID_ROW, Type::TEXT)]).await?;
    check_id(found.map(|row| row.try_get(0)).transpose()?, known)
}

/// Returns the identity that was `found`, or fails if it differs from `known`.
pub(super) fn check_id(found: Option<i64>, known: Option<u64>) -> Result<u64, Failure> {
    found.map(i64::cast_unsigned).filter(|found| known.is_none_or(|known| known == *found)).ok_or_else(|| {
        let why = "this is not the database that the node started with; restore the original database, or \
                   check the hosts of the URL and restart the node";
        Failure::Permanent(why.to_owned())
    })
}

/// Returns the format of the tables. New tables get the latest format.
async fn format(client: &Client) -> Result<u32, tokio_postgres::Error> {
    let found = client.query_typed_one("SELECT max(version) FROM qmesh_format", &[]).await?;
    if let Some(found) = found.try_get::<_, Option<i32>>(0)? {
        return Ok(found.cast_unsigned());
    }
    let first = "INSERT INTO qmesh_format VALUES ($1) ON CONFLICT DO NOTHING";
    client.query_typed(first, &[(&FORMAT.cast_signed(), Type::INT4)]).await?;
    Ok(FORMAT)
}
