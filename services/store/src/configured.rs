//! The store for durable services that the node's settings select.

use std::{path::Path, sync::Arc};

use async_trait::async_trait;
use qmesh::durable::{Place, Store, StoreError, Table};

use crate::{Embedded, embedded::state_file_name};

/// The store for [durable](qmesh::Server::durable) services that the setting `state_store` selects, so that a
/// program moves from a file to PostgreSQL without a rebuild.
///
/// | `state_store` | The state is in |
/// |---|---|
/// | not set | a file in the node's part of the data directory |
/// | an existing directory | a file in that directory |
/// | `postgres://…`, or `host=… dbname=…` | PostgreSQL, with the `PG*` variables under `qmesh::run` |
#[derive(Clone, Copy, Debug, Default)]
pub struct Configured;

#[async_trait]
impl Store for Configured {
    async fn open(&self, place: Place<'_>) -> Result<Arc<dyn Table>, StoreError> {
        match place.setting.filter(|setting| !setting.is_empty()) {
            None => Embedded::in_data_dir().open(place).await,
            Some(url) if url.contains("://") || url.contains(['=', '@']) => open_postgres(url, place).await,
            Some(directory) if !Path::new(directory).is_dir() => {
                Err(StoreError::new(format!("the state store {directory:?} is not a directory; create it")))
            }
            Some(directory) => {
                Embedded::file(Path::new(directory).join(state_file_name(place.service))).open(place).await
            }
        }
    }

    fn uses_setting(&self) -> bool {
        true
    }
}

#[cfg(feature = "postgres")]
async fn open_postgres(url: &str, place: Place<'_>) -> Result<Arc<dyn Table>, StoreError> {
    let postgres = crate::Postgres::with_variables(url, place.variables.iter().cloned());
    postgres.map_err(StoreError::new)?.open(place).await
}

#[cfg(not(feature = "postgres"))]
async fn open_postgres(_url: &str, _place: Place<'_>) -> Result<Arc<dyn Table>, StoreError> {
    Err(StoreError::new(
        "`state_store` names a database, but this program has no PostgreSQL; build it with the feature \
         `postgres` of qmesh-store",
    ))
}
