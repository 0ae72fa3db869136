//! The mesh that owns a service's rows. It is in a row of `qmesh_stores` with the negated id, so that it needs no
//! new column, and earlier versions ignore it.

use qmesh::durable::StoreError;
use tokio_postgres::{Row, types::Type};

use super::{PostgresTable, SCAN};
use crate::postgres::{
    link::{HAS_ASYNCHRONOUS_STANDBYS, Options},
    tables::{check_id, owner_in},
};

const OWNER: &str = "
    SELECT (SELECT substring(service FROM ': (.*)') FROM qmesh_stores WHERE id = -$1),
        has_table_privilege('qmesh_entities', 'INSERT') AND has_table_privilege('qmesh_entities', 'UPDATE'),
        (SELECT id FROM qmesh_stores WHERE id = $1), 'qmesh_replies'::regclass, 'qmesh_entity_rows'::regclass";
/// A retry writes the row again, so that it waits for synchronous standbys itself.
const SWAP: &str = "
    WITH adopted AS (
        INSERT INTO qmesh_stores SELECT $3, -id, format FROM qmesh_stores WHERE id = $1 ON CONFLICT DO NOTHING)
    UPDATE qmesh_stores SET service = $3 WHERE id = -$1 AND service IN ($2, $3)";

impl PostgresTable {
    pub(super) async fn replace_owner(&self, expected: &str, new: &str) -> Result<String, StoreError> {
        if new != expected {
            let [expected, new] = [expected, new].map(|owner| format!("owner of {}: {owner}", self.store));
            self.query(
                Options { is_synced: true, ..SCAN },
                SWAP,
                &[(&expected, Type::TEXT), (&new, Type::TEXT)],
                |_| Ok(()),
            )
            .await?;
        }
        Ok(owner_in(&self.check_identity().await?)?)
    }

    /// Fails if the database has lost the service or a table. Returns a row for [`owner_in`].
    pub(super) async fn check_identity(&self) -> Result<Row, StoreError> {
        let query = format!("{OWNER}, {HAS_ASYNCHRONOUS_STANDBYS}");
        let (id, row) =
            self.query(SCAN, &query, &[], |row| Ok((row.try_get(2)?, row.clone()))).await?.remove(0);
        check_id(id, Some(self.store.cast_unsigned()))?;
        self.link.note_standbys(&row)?;
        Ok(row)
    }
}
