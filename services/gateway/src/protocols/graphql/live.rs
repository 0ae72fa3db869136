//! A live query: reruns a part when its service changes, and sends the response if it differs.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use futures_util::{
    StreamExt,
    future::{join_all, try_join_all},
    stream::FuturesUnordered,
};
use qmesh::Code;
use tokio::time::{Instant, sleep, sleep_until};
use xxhash_rust::xxh3::xxh3_128;

use super::{
    operation::{Asker, Operation},
    output::Answer,
    watches::{Watcher, Watches},
};
use crate::dispatch::status::Status;

/// Minimum interval between runs. Changes within it are coalesced into one run.
const RUN_EVERY: Duration = Duration::from_millis(100);
/// Initial backoff before a part is rerun after a transient failure.
const RETRY_FIRST: Duration = Duration::from_secs(1);
/// Maximum backoff. The backoff doubles with each failure.
const RETRY_MAX: Duration = Duration::from_secs(30);

pub(super) struct Live {
    /// Keyed by service name.
    watchers: BTreeMap<String, Watcher>,
    /// The latest result of each part.
    answers: Vec<Answer>,
    last_run: Option<Instant>,
    retry: Duration,
    /// The hash of the last response sent.
    sent: Option<u128>,
}

impl Live {
    pub(super) fn new(operation: &Operation, asker: &Asker, watches: &Watches) -> Self {
        let names = operation.services().flatten().map(|service| service.contract.name());
        let watchers =
            names.map(|name| (name.to_owned(), watches.watcher(&asker.shared.node, name))).collect();
        let answers = operation.services().map(|_| Ok(Bytes::new())).collect();
        Self { watchers, answers, last_run: None, retry: RETRY_FIRST, sent: None }
    }

    /// Waits for the next response that differs from the previous one.
    pub(super) async fn next(&mut self, operation: &Operation, asker: &Asker) -> Result<Vec<u8>, Status> {
        loop {
            self.wait().await?;
            self.last_run = Some(Instant::now());
            let changed: Vec<_> = self
                .watchers
                .iter_mut()
                .filter_map(|(name, watcher)| watcher.take().then_some(name))
                .collect();
            let mut due = Vec::new();
            for (part, service) in operation.services().enumerate() {
                let has_changed =
                    service.is_some_and(|it| changed.iter().any(|name| *name == it.contract.name()));
                if has_changed || may_pass(&self.answers[part]) {
                    due.push(part);
                }
            }
            let answers = join_all(due.iter().map(|&part| operation.answer(part, asker))).await;
            for (part, answer) in due.into_iter().zip(answers) {
                self.answers[part] = answer;
            }
            let response = operation.response(&self.answers);
            let hash = xxh3_128(&response);
            if self.sent.replace(hash) != Some(hash) {
                return Ok(response);
            }
        }
    }

    /// Waits until a part has to run.
    async fn wait(&mut self) -> Result<(), Status> {
        let Some(last_run) = self.last_run else {
            // Every service is watched before it is first read, so no change is missed.
            return try_join_all(self.watchers.values_mut().map(Watcher::changed)).await.map(drop);
        };
        let has_failed = self.answers.iter().any(may_pass);
        if !has_failed {
            self.retry = RETRY_FIRST;
        }
        let mut changes: FuturesUnordered<_> = self.watchers.values_mut().map(Watcher::changed).collect();
        tokio::select! {
            Some(changed) = changes.next() => changed?,
            () = sleep(self.retry), if has_failed => self.retry = (self.retry * 2).min(RETRY_MAX),
            else => std::future::pending().await,
        }
        sleep_until(last_run + RUN_EVERY).await;
        Ok(())
    }
}

/// Whether a failure is transient, and may clear without a change in the service.
fn may_pass(answer: &Answer) -> bool {
    answer.as_ref().is_err_and(|status| {
        let passing = [Code::Unavailable, Code::Unknown, Code::DeadlineExceeded, Code::ResourceExhausted];
        status.outcome.is_some() && passing.contains(&status.code)
    })
}
