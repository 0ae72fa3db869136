//! Rows: parts of a durable entity that are written one by one, instead of with each change of its state.

use std::collections::BTreeMap;

use bytes::Bytes;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::entity::Entity;
use crate::{
    call::{Failure, Reason},
    durable::{definition::Mistake, format::row_ids::RowIds, service::Service},
    service::Context,
};

/// Maximum length of a row's id.
const ROW_ID_BYTES_MAX: usize = 1024;
/// Maximum size of a row's content.
const ROW_CONTENT_BYTES_MAX: usize = 4 << 20;
/// The bytes of a row that `qmesh state show` prints.
const PREVIEW_BYTES: usize = 128;
/// The rows per request to the store.
const LOADED_PAGE_ROWS: usize = 2048;

impl Context {
    /// Stores a row of a [durable](crate::Server::durable) entity, and replaces one with the same id. It commits
    /// with the state. Rows suit collections that are too large to write with each change: keep them in a
    /// `#[serde(skip)]` field, which a [`started`](crate::Server::started) job fills from [`rows`](Self::rows).
    ///
    /// An id has 1 to 1024 bytes, and the content at most 4 MiB. Otherwise the call fails, and nothing is stored.
    pub fn put_row(&self, id: &str, content: &[u8]) {
        self.with_effects(|effects, _| {
            if !(1..=ROW_ID_BYTES_MAX).contains(&id.len()) || content.len() > ROW_CONTENT_BYTES_MAX {
                let why = format!(
                    "a row has an id of 1 to {ROW_ID_BYTES_MAX} bytes, and at most {ROW_CONTENT_BYTES_MAX} bytes"
                );
                let mistake = if id.is_empty() { Mistake::invalid } else { Mistake::too_large };
                effects.mistake = Some(mistake(why));
            }
            effects.rows.insert(id.to_owned(), Some([&checksum(id, content), content].concat().into()));
        });
    }

    /// Deletes a [row](Self::put_row), if it exists.
    pub fn delete_row(&self, id: &str) {
        self.with_effects(|effects, _| effects.rows.insert(id.to_owned(), None));
    }

    /// Reads all [rows](Self::put_row) of the entity from the store, without the changes of the running handler.
    ///
    /// # Errors
    /// The service is not durable, the store is unavailable, or a row is damaged.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn rows(&self) -> Result<BTreeMap<String, Bytes>, Failure> {
        let not_durable = || Failure::not_executed(Reason::Incompatible, "only a durable entity has rows");
        let entity = Entity::of(self).ok_or_else(not_durable)?.as_ref().map_err(Failure::clone)?;
        entity.gate.changed(|| entity.is_settled()).await;
        let rows = read(entity).await?;
        let ids = RowIds::of(entity.service.table()?.id(), rows.keys());
        if ids.contradict(entity.inner.lock().record.rows) {
            // The rows also differ after a failed commit, or if another activation has written them.
            entity.gate.store_failure().map_or(Ok(()), Err)?;
            entity.check_token().await?;
            let why = "some of its rows are missing or foreign; import a backup".to_owned();
            return Err(damaged(&entity.service, &entity.key, why));
        }
        entity.inner.lock().row_ids = Some(ids);
        Ok(rows)
    }
}

async fn read(Entity { service, key, .. }: &Entity) -> Result<BTreeMap<String, Bytes>, Failure> {
    let mut rows = BTreeMap::<String, Bytes>::new();
    loop {
        let page =
            page(service, key, rows.last_key_value().map_or("", |(id, _)| id), LOADED_PAGE_ROWS).await?;
        let is_last = page.len() < LOADED_PAGE_ROWS;
        rows.extend(page);
        if is_last {
            return Ok(rows);
        }
    }
}

pub(in crate::durable) async fn page(
    service: &Service,
    key: &str,
    after: &str,
    limit: usize,
) -> Result<Vec<(String, Bytes)>, Failure> {
    let mut page = service.table()?.rows(key, after, limit).await.map_err(|why| service.read_failed(&why))?;
    for (id, stored) in &mut page {
        let wrong = || damaged(service, key, format!("its row {id:?} has a wrong checksum; import a backup"));
        *stored = stored.slice_ref(content(id, stored).ok_or_else(wrong)?);
    }
    Ok(page)
}

fn checksum(id: &str, content: &[u8]) -> [u8; 8] {
    xxh3_64_with_seed(content, xxh3_64(id.as_bytes())).to_le_bytes()
}

pub(in crate::durable) fn content<'a>(id: &str, stored: &'a [u8]) -> Option<&'a [u8]> {
    let (sum, content) = stored.split_first_chunk()?;
    (*sum == checksum(id, content)).then_some(content)
}

/// Describes a stored row for operators: its size, and its start with all but printable ASCII escaped.
pub(crate) fn preview(id: &str, stored: &[u8]) -> String {
    let Some(content) = content(id, stored) else { return "damaged".to_owned() };
    format!("{} bytes: {}", content.len(), content[..content.len().min(PREVIEW_BYTES)].escape_ascii())
}

/// Reports damaged rows to `doctor`, and returns the failure for the caller.
fn damaged(service: &Service, key: &str, why: String) -> Failure {
    service.status.set_unreadable(key, Some(&why));
    Failure::not_executed(Reason::Incompatible, why)
}
