//! Looks up entities by their indexed values, and backfills the records that lack an index.

pub(super) mod catalog;
pub(super) mod find;
pub(super) mod written;

use std::{
    collections::BTreeMap,
    future::pending,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures_util::future::join_all;
use tokio::time::sleep;

use super::{
    definition::AWAITS_MIGRATION,
    format::{record::Record, terms, terms::COVERAGE},
    scanner,
    service::{Service, rewrite, unavailable},
    store::{Action, Applied, StoreError, Table},
};
use crate::{
    contract::{Code, Status},
    events,
    report::StoreReport,
};

/// Maximum keys in one page of `find`.
const FOUND_MAX: usize = 1000;
/// The records that a backfill rewrites at once.
const BACKFILL_PAGE: usize = 256;
/// The first records of each coverage that are checked for a failing index.
const CHECKED_RECORDS: usize = 8;
/// How often an instance looks for records that lack one of its indexes.
const BACKFILL_INTERVAL: Duration = Duration::from_secs(2);
/// The pause after each page, which leaves the store to callers.
const BACKFILL_PAUSE: Duration = Duration::from_millis(5);

pub(super) async fn find(
    service: &Service,
    index: &str,
    value: &str,
    after: &str,
    limit: usize,
) -> Result<Vec<String>, Status> {
    let Service { name, indexes, status, node, .. } = service;
    if !indexes.iter().any(|it| it == index) {
        let remedy = if service.is_raw {
            "add it to the entity's indexes".to_owned()
        } else {
            format!("add `.index({index:?}, …)` to its server")
        };
        let why = format!("{name} on {} has no index {index:?}, only {indexes:?}; {remedy}", node.name());
        return Err(Status::new(Code::NotFound, why));
    }
    if !(1..=FOUND_MAX).contains(&limit) {
        return Err(Status::new(Code::InvalidArgument, format!("a page has 1 to {FOUND_MAX} keys")));
    }
    if let Some(key) = status.report().changed_indexes.get(index) {
        let why = format!(
            "the index {index:?} of {name} now gives other values than it has stored for {key:?}; rename the \
             index to rebuild it"
        );
        return Err(Status::new(Code::FailedPrecondition, why));
    }
    if service.pause.awaits_restore() {
        return Err(unavailable(format!("{name} awaits a restore, so its data is incomplete")));
    }
    let table = service.table().map_err(|failure| unavailable(failure.detail()))?;
    let found = table.find(&terms::of_value(index, value), after, limit).await;
    let found = found.map_err(|why| unavailable(service.read_failed(&why).detail()))?;
    if !found.coverages.iter().all(|coverage| terms::covers(coverage, index)) {
        // The caller may not be allowed to know the keys of other entities.
        if !status.report().unindexed.is_empty() {
            return Err(unavailable(format!(
                "the backfill of the index {index:?} of {name} cannot end, because of an entity that `qmesh doctor` \
                 names; {}",
                StoreReport::UNINDEXED_REMEDY
            )));
        }
        return Err(unavailable(format!(
            "the index {index:?} of {name} is being backfilled; that ends once every instance has the index, \
             and can read all its entities"
        )));
    }
    Ok(found.keys)
}

/// Gives a stored record the indexes that it lacks, and returns whether it lacked any. Reports an index whose
/// function has changed.
///
/// # Errors
/// The state is unreadable, or an index fails for it.
pub(super) fn complete(service: &Service, key: &str, record: &mut Record) -> Result<bool, String> {
    if service.indexes.is_empty() {
        return Ok(false);
    }
    let lines = terms::join(&service.indexes, &(service.terms_of)(service, record)?);
    let [stored, current] = [&record.terms, &lines].map(|it| it.as_deref().unwrap_or(COVERAGE));
    let mut lacks_any = false;
    for index in &service.indexes {
        if !terms::covers(stored, index) {
            lacks_any = true;
        } else if terms::values(stored, index).ne(terms::values(current, index)) {
            service.status.update(|it| drop(it.changed_indexes.insert(index.clone(), key.to_owned())));
        }
    }
    if lacks_any {
        record.terms = lines;
    }
    Ok(lacks_any)
}

pub(super) async fn backfill(service: &Service, table: &dyn Table) -> ! {
    if service.indexes.is_empty() {
        pending::<!>().await;
    }
    loop {
        if let Err(error) = backfill_own_keys(service, table).await {
            service.status.fail(&error);
        }
        sleep(BACKFILL_INTERVAL).await;
    }
}

async fn backfill_own_keys(service: &Service, table: &dyn Table) -> Result<(), StoreError> {
    let Service { indexes, status, .. } = service;
    let mut coverages = table.find(COVERAGE, "", 0).await?.coverages;
    coverages.retain(|coverage| !indexes.iter().all(|index| terms::covers(coverage, index)));
    let incomplete = indexes.iter().filter(|index| !coverages.iter().all(|it| terms::covers(it, index)));
    status.update(|report| report.incomplete_indexes = incomplete.cloned().collect());
    while !coverages.is_empty() && !table.build_index().await? {
        sleep(BACKFILL_PAUSE).await;
    }
    let unindexed = find_unindexed(service, table, &coverages).await?;
    status.update(|report| report.unindexed = unindexed);
    for coverage in coverages {
        let mut next = Some(String::new());
        while let Some(after) = next.filter(|_| service.is_serving()) {
            let mut keys = table.find(&coverage, &after, BACKFILL_PAGE).await?.keys;
            let own = keys.iter().filter(|key| service.owns(key));
            let rewritten = join_all(own.map(|key| backfill_one(service, Arc::from(&**key)))).await;
            rewritten.into_iter().collect::<Result<(), _>>()?;
            next = keys.pop();
            sleep(BACKFILL_PAUSE).await;
        }
    }
    Ok(())
}

/// Returns some entities for which an index fails, with the reasons. They soon come first, because the backfill
/// removes the others. Each instance checks them whoever owns them, since any may be asked to `find`.
async fn find_unindexed(
    service: &Service,
    table: &dyn Table,
    coverages: &[String],
) -> Result<BTreeMap<String, String>, StoreError> {
    let mut unindexed = BTreeMap::new();
    for coverage in coverages {
        for key in table.find(coverage, "", CHECKED_RECORDS).await?.keys {
            // The owner reports a record that is damaged or unreadable.
            if let Ok(record) = Record::of(&key, table.read(&key).await?.as_deref())
                && (service.is_readable)(service, &record)
                && let Err(why) = (service.terms_of)(service, &record)
                && why != AWAITS_MIGRATION
            {
                unindexed.insert(key, events::why(why));
            }
        }
    }
    Ok(unindexed)
}

/// Rewrites a record without activating its entity, so that no job runs. An activation completes its own record.
async fn backfill_one(service: &Service, key: Arc<str>) -> Result<(), StoreError> {
    let claim = service.active.unless_active(&key, || {
        let claim = service.queue.run(&key, Action::Claim);
        // A load whose claim is ahead of this one then checks its token.
        service.edits.fetch_add(1, Relaxed);
        claim
    });
    let Some(claim) = claim else { return Ok(()) };
    let Applied::Claimed(token, stored) = claim.await? else { return Ok(()) };
    let mut awaits_migration = false;
    let write = Record::of(&key, stored.as_deref()).and_then(|mut record| {
        match complete(service, &key, &mut record) {
            Ok(_) => rewrite(&record).map(Some).map_err(|status| status.message),
            // Otherwise an index fails, which `find_unindexed` reports.
            Err(why) if (service.is_readable)(service, &record) => {
                awaits_migration = why == AWAITS_MIGRATION;
                Ok(None)
            }
            Err(why) => Err(why),
        }
    });
    let written = match write {
        Ok(None) => Ok(()),
        Ok(Some(write)) => service.queue.run(&key, Action::Write(token, write)).await.map(drop),
        Err(why) => {
            service.status.set_unreadable(&key, Some(&why));
            Ok(())
        }
    };
    drop(service.queue.run(&key, Action::Release(token)));
    if awaits_migration {
        // If the request is refused, the next round repeats it.
        scanner::request_wake(service, &key);
    }
    written
}
