//! Checks stored data that no entity is reading. Damage to a key or a due time would otherwise only make an entity
//! or a reminder disappear.

use std::time::Duration;

use tokio::time::sleep;

use super::postponed;
use crate::durable::{
    format::{record::Record, stored_reply::Reply},
    index,
    service::Service,
    store::{Listed, Row, StoreError, Table},
    turns::rows,
};

/// The records that are listed at once.
const SCRUB_PAGE: usize = 64;
/// The pause after each page, and after each record for every 256 KiB of it.
const SCRUB_PAUSE: Duration = Duration::from_secs(1);
/// The time between two passes over an instance's records.
const SCRUB_INTERVAL: Duration = Duration::from_hours(6);

pub(in crate::durable) async fn run(service: &Service, table: &dyn Table) -> ! {
    let mut after = String::new();
    loop {
        sleep(SCRUB_PAUSE).await;
        match check_page(service, table, &after).await {
            Ok(Some(last)) => after = last,
            Ok(None) => {
                after.clear();
                sleep(SCRUB_INTERVAL).await;
            }
            Err(error) => service.status.fail(&error),
        }
    }
}

/// Returns the last key of the page.
async fn check_page(service: &Service, table: &dyn Table, after: &str) -> Result<Option<String>, StoreError> {
    let mut page = table.list(after, SCRUB_PAGE).await?;
    let mut previous = after;
    for listed @ Listed { key, bytes, due } in &page {
        let before = std::mem::replace(&mut previous, key);
        if service.owns(key) && service.active.get(key).is_none() {
            let Some(record) = table.read(key).await? else { continue };
            postponed::wake_if_postponed(service, key, &record);
            // This notices an index whose function has changed. The check below and the backfill report the errors.
            drop(Record::of(key, Some(&record)).and_then(|mut it| index::complete(service, key, &mut it)));
            // A write between the list and the read makes the due times differ too.
            if let Err(why) = check(&Row::Entity(key.clone(), record.clone(), *due))
                && table.list(before, 1).await?.first() == Some(listed)
                && table.read(key).await? == Some(record)
            {
                report(service, key, &why);
            }
            sleep(SCRUB_PAUSE.mul_f64(*bytes as f64 / f64::from(256 << 10))).await;
        }
    }
    Ok(page.pop().map(|last| last.key))
}

/// Returns what is wrong with a row.
pub(in crate::durable) fn check(row: &Row) -> Result<(), String> {
    let (is_whole, what) = match row {
        Row::Entity(key, record, due) => (Record::of(key, Some(record))?.due() == *due, "its due time"),
        Row::Reply(key, reply) => (Reply::decode(key, &reply.id, &reply.bytes).is_some(), "a stored reply"),
        Row::OfEntity(_, id, stored) => (rows::content(id, stored).is_some(), "a row"),
    };
    is_whole.then_some(()).ok_or_else(|| format!("{what} is damaged; import a backup"))
}

pub(in crate::durable) fn report(service: &Service, key: &str, why: &String) {
    let Service { name, status, .. } = service;
    status.set_unreadable(key, Some(why));
    status.warn(
        || tracing::error!(target: "qmesh::durable", service = &**name, key, why, "the store is damaged"),
    );
}
