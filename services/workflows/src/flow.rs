//! The handle through which a workflow's function acts.

pub(crate) mod branches;
pub(crate) mod call;
pub(crate) mod child;
mod group;
pub(crate) mod interpreter;
mod state;
pub(crate) mod step;
pub(crate) mod wait;

use std::{
    any::{TypeId, type_name},
    fmt,
    future::pending,
    sync::Arc,
    time::SystemTime,
};

use futures_util::future::BoxFuture;
use qmesh::ServiceClient;
use serde::{Serialize, de::DeserializeOwned};

use self::state::BranchState;
use crate::{
    execution::{Execution, Inner, mismatch},
    journal::{BranchId, Entry, Journal, Kind, Outcome},
    operation::{Decode, Operation, Scope},
    stop::Stop,
    value::{self, NAME_BYTES_MAX},
};

/// Maximum size of a run's progress, which is written with each commit.
const PROGRESS_BYTES_MAX: usize = 16 << 10;
/// Maximum attributes of a run.
const RUN_ATTRIBUTES_MAX: usize = 32;

/// A run, or one of its branches. Its *operations* are recorded in the run's journal.
///
/// The function is replayed from that journal, so it must make the same operations, in the same order, from the
/// same results. Read clocks, random numbers and anything else from outside in a [`step`](Self::step), and await
/// only operations. Code that departs from the journal, panics, awaits another future or drops an operation
/// *blocks* the run.
pub struct Flow {
    pub(crate) execution: Arc<Execution>,
    branch: BranchId,
    scope: Scope,
    pub(crate) state: Arc<BranchState>,
}

impl Flow {
    pub(crate) fn new(execution: Arc<Execution>) -> Self {
        let scope = Scope { cancelled: execution.cancelled.clone(), ..Scope::default() };
        Self { execution, branch: None, scope, state: BranchState::new(0) }
    }

    /// The id of the run.
    #[must_use]
    pub fn id(&self) -> String {
        self.execution.id.clone()
    }

    /// The [version](crate::WorkflowServer::version) of the program that has started or restarted the run.
    #[must_use]
    pub fn version(&self) -> u32 {
        self.execution.head.info.version
    }

    /// Returns a client, whose calls go to [`call`](Self::call) and [`undo`](Self::undo).
    #[must_use]
    pub fn client<T: ServiceClient>(&self) -> T {
        self.execution.node.client()
    }

    /// Like [`client`](Self::client), for a service that is served under another name.
    #[must_use]
    pub fn client_named<T: ServiceClient>(&self, name: &str) -> T {
        self.execution.node.client_named(name)
    }

    /// The value of this type that the server got from [`dependency`](crate::WorkflowServer::dependency).
    ///
    /// # Panics
    /// The server has no such value.
    #[must_use]
    pub fn dependency<T: Send + Sync + 'static>(&self) -> Arc<T> {
        let value = self.execution.settings.dependencies.get(&TypeId::of::<T>()).cloned();
        let missing = || panic!("the server needs `.dependency(…)` with a `{}`", type_name::<T>());
        value.and_then(|value| value.downcast().ok()).unwrap_or_else(missing)
    }

    /// Records the time of the node, and returns the same time in each replay.
    pub async fn now(&mut self, name: &str) -> SystemTime {
        value::system_time(self.begin(self.ended(Kind::Clock, name)).await.read(|entry| entry.started))
    }

    /// Shows a value of up to 16 KiB to [callers](crate::Run::progress) and operators. This is no operation, so
    /// new code can add it anywhere.
    pub fn set_progress<T: Serialize + DeserializeOwned>(&self, progress: &T) {
        let json =
            value::to_json(progress).and_then(|it| value::check_json(&it, PROGRESS_BYTES_MAX).map(|()| it));
        let mut inner = self.execution.inner.lock();
        match json {
            // A replay by other code must not set the stored progress back.
            Ok(_)
                if !self.is_past(&inner.history.journal) && !self.execution.head.info.progress.is_null() => {}
            Ok(json) => inner.progress = Some(json),
            Err(why) => inner.block(format!("the progress cannot be stored: {why}")),
        }
    }

    /// Sets an attribute by which operators and programs can find the run, such as its customer. This is no operation,
    /// so new code can add it anywhere.
    ///
    /// A run has up to 32 attributes. Names and values have up to 256 bytes, and a name has no `=`. Otherwise the run
    /// is blocked.
    pub fn set_attribute(&self, name: &str, value: impl fmt::Display) {
        let value = value.to_string();
        let mut inner = self.execution.inner.lock();
        let has_room = inner.attributes.len() < RUN_ATTRIBUTES_MAX || inner.attributes.contains_key(name);
        let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains('=');
        if has_room && is_valid && value.len() <= NAME_BYTES_MAX {
            inner.attributes.insert(name.to_owned(), value);
        } else {
            inner.block(format!(
                "a run has up to {RUN_ATTRIBUTES_MAX} attributes, with names and values of up to {NAME_BYTES_MAX} \
                 bytes, and no `=` in a name; `{name}` does not fit"
            ));
        }
    }

    /// Whether the run takes the new code at this place. That is so unless it has passed the place with the old code,
    /// so unlike [`version`](Self::version), this lets runs that have already started take a change.
    ///
    /// Once it has been false, it stays so for this name until the run restarts, so one change can have several
    /// places. To patch the later rounds of a loop, put the round into the name.
    ///
    /// A run that has taken it needs a program of at least the current version, so raise that with the change.
    pub fn patched(&mut self, name: &str) -> bool {
        let is_patched = {
            let Inner { history, declined_patches, .. } = &mut *self.execution.inner.lock();
            let journal = &history.journal;
            let is_patched = match journal.ahead(self.branch) {
                Some(next) => journal[next].kind == Kind::Patch && journal[next].name == name,
                None if declined_patches.contains(name) => false,
                None => self.is_past(journal) && !self.execution.has_ended(journal, self.branch),
            };
            if !is_patched {
                declined_patches.insert(name.to_owned());
            }
            is_patched
        };
        if is_patched {
            self.enter(Entry { version: self.execution.settings.version, ..self.ended(Kind::Patch, name) });
        }
        is_patched
    }

    /// Whether the journal is half full, so that a loop should [`restart`](Self::restart). New code can add this
    /// check anywhere, because it is recorded only when it is true.
    pub fn is_long(&mut self) -> bool {
        let is_long = {
            let journal = &self.execution.inner.lock().history.journal;
            journal.ahead(self.branch).map_or_else(
                || self.execution.is_long(journal) && self.is_past(journal),
                |next| journal[next].kind == Kind::Mark,
            )
        };
        if is_long {
            self.enter(self.ended(Kind::Mark, "long"));
        }
        is_long
    }

    /// Return this from the function to start it again, with an empty journal and the current version. The run
    /// keeps its id and its waiting signals, and forgets its compensations.
    ///
    /// # Errors
    /// Always.
    pub fn restart<I: Serialize + DeserializeOwned, T>(&self, input: &I) -> Result<T, Stop> {
        let mut stop = Stop::from("restarted");
        match value::to_json(input) {
            Ok(json) => stop.restart = Some(json.into()),
            Err(why) => {
                self.execution.inner.lock().block(format!("the input of the restart cannot be stored: {why}"))
            }
        }
        Err(stop)
    }

    /// Whether the function is beyond what its stored journal records.
    fn is_past(&self, journal: &Journal) -> bool {
        self.execution.replayed.is_cancelled()
            || journal.len() > self.execution.head.entries
            || (self.branch.is_none() && journal.ahead(None).is_none())
    }

    fn ended(&self, kind: Kind, name: &str) -> Entry {
        Entry { outcome: Some(Outcome::Done), ended: Some(self.execution.now()), ..Entry::new(kind, name) }
    }

    /// Returns the number of the entry, or `None` if the run is blocked.
    fn enter(&self, entry: Entry) -> Option<usize> {
        self.state.lineage.add_operation(&entry);
        self.execution.enter(Entry { branch: self.branch, ..entry }, self.state.lineage.get())
    }

    async fn begin(&self, entry: Entry) -> Operation<'_> {
        if self.state.ignores_cancellation()
            && self.execution.inner.lock().history.journal.ahead(self.branch).is_none()
        {
            self.state.abandon();
            return pending().await;
        }
        match self.enter(entry) {
            Some(number) => Operation { execution: &self.execution, number },
            None => pending().await,
        }
    }

    /// Returns the outcome of an operation of this branch.
    async fn finish(&self, operation: Operation<'_>, work: BoxFuture<'_, Outcome>) -> Outcome {
        let outcome = operation.run(work).await;
        self.state.observe(&outcome);
        outcome
    }

    /// Like [`finish`](Self::finish), for a step or a signal, whose value becomes part of the lineage.
    async fn finish_with_value<T>(
        &self,
        operation: Operation<'_>,
        work: BoxFuture<'_, Outcome>,
        decode: Decode<T>,
    ) -> Result<T, Stop> {
        let (value, hash) = operation.result(self.finish(operation, work).await, decode).await?;
        self.state.lineage.add(hash);
        Ok(value)
    }

    /// Ends the branch, unless its journal goes on or the run is blocked.
    pub(crate) async fn leave(&self) {
        let is_blocked = {
            let mut inner = self.execution.inner.lock();
            if let Some(next) = inner.history.journal.ahead(self.branch) {
                let what = format!("the code ends where the journal has {}", inner.history.journal[next]);
                inner.block(mismatch(what));
            }
            inner.branches -= 1;
            inner.blocked.is_some()
        };
        if is_blocked {
            pending::<()>().await;
        }
    }
}

impl fmt::Debug for Flow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Flow").field("id", &self.execution.id).finish_non_exhaustive()
    }
}
