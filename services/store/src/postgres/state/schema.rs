//! The tables for durable entities, their format, and the id of a service's rows.

use tokio_postgres::{Client, types::Type};

use crate::{
    format::new_state_id,
    postgres::{
        failure::Failure,
        shards::{self, SHARD_FORMAT},
        tables::missing,
    },
};

/// The format version that this build writes. Later versions of qmesh must still be able to read it.
const FORMAT: i32 = 1;

const TABLES: [&str; 4] = ["qmesh_stores", "qmesh_entities", "qmesh_replies", "qmesh_entity_rows"];
/// Whether a version that has all four tables has recorded an owner.
const HAS_OWNER: &str = "SELECT EXISTS (SELECT FROM qmesh_stores WHERE id < 0)";
/// The foreign key makes claims fail on a database that lacks the service, instead of starting with empty
/// state. The lock orders instances that start together.
const CREATE: &str = "
    SELECT pg_advisory_xact_lock(hashtext('qmesh_stores'));
    CREATE TABLE IF NOT EXISTS qmesh_stores (service text PRIMARY KEY, id bigint NOT NULL UNIQUE, format integer NOT NULL);
    CREATE TABLE IF NOT EXISTS qmesh_entities (
        store bigint REFERENCES qmesh_stores (id), key bytea, token bigint NOT NULL, claimed timestamptz NOT NULL,
        record bytea, due bigint, PRIMARY KEY (store, key)
    ) WITH (fillfactor = 70);
    CREATE INDEX IF NOT EXISTS qmesh_entities_due ON qmesh_entities (store, due, key) WHERE due IS NOT NULL;
    CREATE TABLE IF NOT EXISTS qmesh_replies (
        store bigint, key bytea, id bytea, expires bigint NOT NULL, reply bytea NOT NULL, PRIMARY KEY (store, key, id)
    );
    CREATE INDEX IF NOT EXISTS qmesh_replies_expires ON qmesh_replies (store, expires);
    CREATE TABLE IF NOT EXISTS qmesh_entity_rows (
        store bigint, key bytea, id bytea, content bytea NOT NULL, PRIMARY KEY (store, key, id)
    ) WITH (fillfactor = 70)";
const REGISTER: &str = "
    INSERT INTO qmesh_stores AS known VALUES ($1, $2, $3)
    ON CONFLICT (service) DO UPDATE SET id = known.id RETURNING id, format";

/// Creates the tables in an empty database, and returns the id of the service's rows.
pub(super) async fn open(client: &Client, service: &str, is_shard: bool) -> Result<i64, Failure> {
    if !is_shard {
        shards::check_is_none(client).await?;
    }
    let missing = missing(client, &TABLES).await?;
    // The first tables of this format had no rows of entities.
    if missing == TABLES
        || (missing == TABLES[3..] && !client.query_typed_one(HAS_OWNER, &[]).await?.try_get::<_, bool>(0)?)
    {
        client.batch_execute(CREATE).await?;
    } else if !missing.is_empty() {
        return Err(Failure::Permanent(format!(
            "tables are missing ({}); restore the database",
            missing.join(", ")
        )));
    }
    let new = new_state_id().cast_signed();
    let latest = if is_shard { SHARD_FORMAT.cast_signed() } else { FORMAT };
    let row = client
        .query_typed_one(REGISTER, &[(&service, Type::TEXT), (&new, Type::INT8), (&latest, Type::INT4)])
        .await?;
    match row.try_get::<_, i32>(1)? {
        format if format == latest => Ok(row.try_get(0)?),
        FORMAT => Err(Failure::Permanent(format!(
            "an earlier version of qmesh has stored {service} in this shard alone; move it by export and import"
        ))),
        format => Err(Failure::Permanent(format!(
            "{service} has format {format}, which needs a later version of qmesh"
        ))),
    }
}
