//! The index from the terms of records to their keys. `terms.sql` has its table and triggers.

use qmesh::durable::{COVERAGE, Found, StoreError};
use tokio_postgres::{Client, types::Type};

use super::{LOOKUP, PostgresTable, REPORTED_OUTAGE, columns::bigint};
use crate::postgres::{connection::Parameter, failure::Failure, link::Options, tables::missing};

const IS_BUILT: &str = r"EXISTS (SELECT FROM qmesh_terms WHERE store = $1 AND term = '~' AND key = E'\\xff')";
const ADD_PAGE: &str = r"
    SELECT pg_advisory_xact_lock($1);
    INSERT INTO qmesh_terms SELECT $1, '~', '' WHERE NOT EXISTS (SELECT FROM qmesh_terms WHERE store = $1 AND term = '~');
    WITH page AS (
        SELECT key, record FROM qmesh_entities
        WHERE store = $1 AND key > (SELECT key FROM qmesh_terms WHERE store = $1 AND term = '~') ORDER BY key LIMIT 1024
    ), added AS (
        INSERT INTO qmesh_terms SELECT $1, unnest(string_to_array(qmesh_terms_of(record), E'\n')), key FROM page
        ON CONFLICT DO NOTHING
    ) UPDATE qmesh_terms SET key = coalesce((SELECT key FROM page ORDER BY key OFFSET 1023), E'\\xff')
    WHERE store = $1 AND term = '~'";
/// One statement reads one snapshot. The recursion skips from each coverage to the next.
const FIND: &str = "
    WITH RECURSIVE coverages AS (
        (SELECT term FROM qmesh_terms WHERE store = $1 AND term < '$' ORDER BY term LIMIT 1)
        UNION ALL SELECT (
            SELECT term FROM qmesh_terms WHERE store = $1 AND term > coverages.term AND term < '$' ORDER BY term LIMIT 1)
        FROM coverages WHERE term IS NOT NULL
    ) SELECT ARRAY(SELECT key FROM qmesh_terms WHERE store = $1 AND term = $2 AND key > $3 ORDER BY key LIMIT $4),
        ARRAY(SELECT term FROM coverages WHERE term IS NOT NULL)";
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
        let statement = format!("{FIND}, {IS_BUILT}");
        let found = self.query(Options { settings: BY_INDEX, ..LOOKUP }, &statement, parameters, |row| {
            let keys = row.try_get::<_, Vec<&[u8]>>(0)?.into_iter();
            let keys = keys.map(|key| String::from_utf8_lossy(key).into_owned()).collect();
            let coverages = if row.try_get(2)? { row.try_get(1)? } else { vec![COVERAGE.to_owned()] };
            Ok(Found { keys, coverages })
        });
        Ok(found.await?.remove(0))
    }
}

async fn create(client: &Client) -> Result<(), Failure> {
    client.batch_execute("SELECT pg_advisory_xact_lock(hashtext('qmesh_stores'))").await?;
    if missing(client, &["qmesh_terms"]).await?.is_empty() {
        return Ok(());
    }
    client.batch_execute(include_str!("terms.sql")).await.map_err(|why| match why.into() {
        Failure::Permanent(why) => {
            Failure::Permanent(format!("indexes need terms.sql, which this role cannot run: {why}"))
        }
        transient => transient,
    })
}

/// Excludes commits meanwhile, as an import does. Returns whether all records are indexed.
async fn add_page(client: &Client, store: i64) -> Result<bool, Failure> {
    let query = format!("SELECT {IS_BUILT}");
    let is_built = async || client.query_typed_one(&query, &[(&store, Type::INT8)]).await?.try_get(0);
    if is_built().await? {
        return Ok(true);
    }
    // With literals, since the server's idle timeout does not run while it waits for parameters.
    client.batch_execute(&ADD_PAGE.replace("$1", &store.to_string())).await?;
    Ok(is_built().await?)
}
