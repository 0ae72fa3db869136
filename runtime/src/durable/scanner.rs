//! The loops that read the store without a call: they wake entities that are due, and delete expired replies.

use std::{convert::Infallible, time::Duration};

use tokio::time::sleep;

use super::{
    entity::LOOKAHEAD_MS,
    service::Service,
    store::{StoreError, Table},
};

/// How often each instance looks for due reminders and undelivered outboxes.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// How often expired replies are deleted.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(10);
/// The rows per request to the store.
const PAGE_ROWS: usize = 1024;
/// The scanner pauses while the service has this many queued wake-ups, so that a backlog leaves room for callers.
const QUEUED_MAX: usize = 512;
/// How often a paused scanner checks that number.
const QUEUE_CHECK: Duration = Duration::from_millis(2);

pub(super) async fn wake_due_entities(service: &Service, table: &dyn Table) -> Infallible {
    loop {
        service.fenced.forget_elapsed();
        service.unreadable.forget_elapsed();
        if let Err(error) = scan(service, table).await {
            service.status.fail(&error);
        }
        sleep(SCAN_INTERVAL).await;
    }
}

async fn scan(service: &Service, table: &dyn Table) -> Result<(), StoreError> {
    let Service { node, name, .. } = service;
    let (mut after, until) = ((0, String::new()), service.now() + LOOKAHEAD_MS);
    while !node.is_draining() {
        let mut page = table.due((after.0, &after.1), until, PAGE_ROWS).await?;
        let owners = node.key_owners(&node.snapshot(), name);
        for (_, key) in &page {
            if owners.of(key) == Some(node.id()) && service.unreadable.until(key).is_none() {
                while service.waking.lock().len() >= QUEUED_MAX {
                    sleep(QUEUE_CHECK).await;
                }
                service.wake(key);
            }
        }
        let Some(last) = page.pop().filter(|_| page.len() + 1 == PAGE_ROWS) else { break };
        after = last;
    }
    Ok(())
}

pub(super) async fn expire_replies(service: &Service, table: &dyn Table) -> Infallible {
    loop {
        match table.expire(service.now(), PAGE_ROWS).await {
            Ok(PAGE_ROWS) => continue,
            Ok(_) => {}
            Err(error) => service.status.fail(&error),
        }
        sleep(EXPIRY_INTERVAL).await;
    }
}
