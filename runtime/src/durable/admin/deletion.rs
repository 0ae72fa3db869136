//! An operator's deletion of an entity: complete, or by the program's job.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::time::{sleep, timeout};

use crate::{
    contract::Status,
    durable::{
        definition::DELETION,
        format::record::{Record, Reminder},
        service::{Service, rewrite, unavailable},
        store::{Table, Write},
    },
};

/// How long `qmesh state delete` waits for the program's deletion job.
const DELETION_WAIT_MAX: Duration = Duration::from_secs(4);
/// How often it looks whether that job has finished.
const DELETION_POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(in crate::durable) async fn delete(
    service: &Service,
    table: &dyn Table,
    key: &str,
) -> Result<(), Status> {
    let edited = service.edit(key, |stored| write(service, key, stored)).await;
    service.written.add(&Arc::from(key));
    edited?;
    let is_pending =
        |stored: Bytes| Record::of(key, Some(&stored)).is_ok_and(|it| it.reminders.contains_key(DELETION));
    let finishing = async {
        while table.read(key).await.map_err(unavailable)?.is_some_and(is_pending) {
            service.wake(key);
            sleep(DELETION_POLL_INTERVAL).await;
        }
        Ok(())
    };
    let late =
        "the deletion is stored, but has not finished; until it has, `qmesh state show` lists its reminder";
    timeout(DELETION_WAIT_MAX, finishing).await.map_err(|_late| unavailable(late))?
}

/// The job runs in the entity, because calls could activate that again while its rows are read here.
fn write(service: &Service, key: &str, stored: Option<Bytes>) -> Result<Write, Status> {
    let has_job = service.reminders.iter().any(|name| name == DELETION);
    match Record::of(key, stored.as_deref()) {
        Ok(mut record) if has_job && (service.is_readable)(service, &record) => {
            record.outbox.clear();
            record.reminders = [(DELETION.to_owned(), Reminder::at(service.now()))].into();
            rewrite(&record)
        }
        _ => Ok(Write { clears_rows: true, ..Write::default() }),
    }
}
