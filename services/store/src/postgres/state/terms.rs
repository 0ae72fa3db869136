//! The index from the terms of records to their keys. `terms.sql` has its tables and triggers.

use qmesh::durable::{Found, StoreError};
use tokio_postgres::{Client, types::Type};

use super::{LOOKUP, PostgresTable, REPORTED_OUTAGE, columns::bigint};
use crate::postgres::{connection::Parameter, failure::Failure, link::Options, tables::missing};

const TABLES: [&str; 2] = ["qmesh_terms", "qmesh_indexed"];
const IS_BUILT: &str = "SELECT EXISTS (SELECT FROM qmesh_indexed WHERE store = $1 AND after IS NULL)";
const ADD_PAGE: &str = r"
    WITH page AS (
        SELECT key, record FROM qmesh_entities
        WHERE store = $1 AND key > (SELECT after FROM qmesh_indexed WHERE store = $1) ORDER BY key LIMIT 1024
    ), added AS (
        INSERT INTO qmesh_terms SELECT $1, unnest(string_to_array(qmesh_terms_of(record), E'\n')), key FROM page
        ON CONFLICT DO NOTHING
    ) UPDATE qmesh_indexed SET after = (SELECT key FROM page ORDER BY key OFFSET 1023) WHERE store = $1";
/// One statement reads one snapshot. The recursion skips from each coverage to the next.
const FIND: &str = "
    WITH RECURSIVE coverages AS (
        (SELECT term FROM qmesh_terms WHERE store = $1 AND term < '$' ORDER BY term LIMIT 1)
        UNION ALL SELECT (
            SELECT term FROM qmesh_terms WHERE store = $1 AND term > coverages.term AND term < '$' ORDER BY term LIMIT 1)
        FROM coverages WHERE term IS NOT NULL
    ) SELECT ARRAY(SELECT key FROM qmesh_terms WHERE store = $1 AND term = $2 AND key > $3 ORDER BY key LIMIT $4),
        ARRAY(SELECT term FROM coverages WHERE term IS NOT NULL
            UNION SELECT '#' WHERE NOT EXISTS (SELECT FROM qmesh_indexed WHERE store = $1 AND after IS NULL))";
/// Without statistics, the planner would read all matching rows and sort them.
const BY_INDEX: &str = "
    SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off; SET LOCAL jit = off;
    SET LOCAL idle_in_transaction_session_timeout = '2s'";

impl PostgresTable {
    pub(super) async fn add_terms(&self) -> Result<bool, Failure> {
        let options = Options { outage_max: REPORTED_OUTAGE, settings: BY_INDEX, ..Options::OPEN };
        // In two transactions, because commits take the locks of these steps in the opposite order.
        self.link.run(options, |connection| async move { create(&connection.client).await }).await?;
        self.link
            .run(options, |connection| async move { add_page(&connection.client, self.store).await })
            .await
    }

    pub(super) async fn find_term(&self, term: &str, after: &str, limit: usize) -> Result<Found, StoreError> {
        let parameters: &[Parameter<'_>] =
            &[(&term, Type::TEXT), (&after.as_bytes(), Type::BYTEA), (&bigint(limit as u64), Type::INT8)];
        let found = self.query(Options { settings: BY_INDEX, ..LOOKUP }, FIND, parameters, |row| {
            let keys = row.try_get::<_, Vec<&[u8]>>(0)?.into_iter();
            let keys = keys.map(|key| String::from_utf8_lossy(key).into_owned()).collect();
            Ok(Found { keys, coverages: row.try_get(1)? })
        });
        Ok(found.await?.remove(0))
    }
}

async fn create(client: &Client) -> Result<(), Failure> {
    client.batch_execute("SELECT pg_advisory_xact_lock(hashtext('qmesh_stores'))").await?;
    if missing(client, &TABLES).await?.is_empty() {
        return Ok(());
    }
    client.batch_execute(include_str!("terms.sql")).await.map_err(|why| match why.into() {
        Failure::Permanent(why) => Failure::Permanent(format!(
            "the tables for indexes cannot be created ({why}); create them as in docs/operate/postgres.md"
        )),
        transient => transient,
    })
}

/// Excludes commits meanwhile, as an import does. Returns whether all records are indexed.
async fn add_page(client: &Client, store: i64) -> Result<bool, Failure> {
    let is_built = async || client.query_typed_one(IS_BUILT, &[(&store, Type::INT8)]).await?.try_get(0);
    if is_built().await? {
        return Ok(true);
    }
    let statements = format!(
        "SELECT pg_advisory_xact_lock($1); INSERT INTO qmesh_indexed VALUES ($1, '') ON CONFLICT DO NOTHING; {ADD_PAGE}"
    );
    // With literals, since the server's idle timeout does not run while it waits for parameters.
    client.batch_execute(&statements.replace("$1", &store.to_string())).await?;
    Ok(is_built().await?)
}
