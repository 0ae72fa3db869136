//! Children: runs that a run starts and awaits.

use std::marker::PhantomData;

use futures_util::{FutureExt as _, future::BoxFuture};
use qmesh::{
    ServiceClient as _,
    durable::{Storable as _, StoredCall},
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::Flow;
use crate::{
    client::Workflow,
    contract::{Parent, RunsClient},
    fingerprint, ids,
    journal::{ChildRun, Entry, Kind, Outcome},
    operation::{Operation, Scope},
    reading,
    stop::Stop,
    value::{self, NAME_BYTES_MAX},
};

/// A [child](Flow::child) of a run.
#[derive(Debug)]
#[must_use = "a child does not start until it is awaited"]
pub struct Child<'a, O> {
    flow: &'a Flow,
    name: String,
    workflow: &'static str,
    id: Option<String>,
    input: Result<Value, String>,
    is_tuple: bool,
    output: PhantomData<fn() -> O>,
}

impl Flow {
    /// Starts a run with a journal of its own, and waits for its result. If this branch is cancelled meanwhile, so
    /// is the child, and the operation ends once the child is compensated.
    ///
    /// The child's id is `PARENT/NAME`. Further children with this name get `/2`, `/3` and so on, and `PARENT~1`
    /// stands for the parent after its first restart. If another run has that id, it gets a suffix.
    pub fn child<I: Serialize + DeserializeOwned, O>(
        &mut self,
        name: &str,
        workflow: Workflow<I, O>,
        input: &I,
    ) -> Child<'_, O> {
        let (name, workflow, input) = (name.to_owned(), workflow.name(), value::to_json(input));
        let is_tuple = input.as_ref().is_ok_and(fingerprint::is_tuple::<I>);
        Child { flow: self, name, workflow, id: None, input, is_tuple, output: PhantomData }
    }

    /// The entry of a child, with the call that starts it.
    pub(super) fn child_entry(
        &self,
        name: &str,
        workflow: &str,
        id: Option<String>,
        input: &Value,
        is_tuple: bool,
    ) -> Result<Entry, String> {
        let fingerprint = fingerprint::of_child(workflow, id.as_deref(), input, is_tuple);
        let has_own_id = id.is_some();
        let (id, mut entry) = (
            id.unwrap_or_else(|| self.child_id(name)),
            Entry { fingerprint, ..Entry::new(Kind::Child, name) },
        );
        let operation = {
            let (head, journal) = (&self.execution.head, &mut self.execution.inner.lock().history.journal);
            entry.key = ids::new_key(head, journal, &entry, 0);
            ids::of_operation(head, journal.len(), &entry)
        };
        entry.call = Some(self.child_start(workflow, &id, input, operation)?.into());
        Ok(Entry {
            child: Some(ChildRun { workflow: workflow.to_owned(), id, has_own_id, ..ChildRun::default() }),
            ..entry
        })
    }

    pub(super) fn child_start(
        &self,
        workflow: &str,
        id: &str,
        input: &Value,
        operation: String,
    ) -> Result<StoredCall, String> {
        let parent = Parent { workflow: self.execution.workflow.clone(), id: self.id(), operation };
        let start = self.client_named::<RunsClient>(workflow).by_key(id).start_child(input.clone(), parent);
        start.store().map_err(|failure| failure.detail().to_owned())
    }

    /// Starts a child, and awaits it. If its id is not the code's choice, pass its `input`, so that it can take another.
    pub(super) async fn run_child(
        &self,
        operation: Operation<'_>,
        scope: &Scope,
        input: Option<&Value>,
    ) -> Outcome {
        let Some(input) = input else { return operation.child(scope, None).await };
        let fallback = || {
            let ChildRun { workflow, id, .. } =
                operation.read(|entry| entry.child.clone()).unwrap_or_default();
            let id = fitted(format!("{id}~{:016x}", xxh3_64(operation.id().as_bytes())));
            self.child_start(&workflow, &id, input, operation.id()).map(|start| (id, start))
        };
        operation.child(scope, Some(&fallback)).await
    }

    fn child_id(&self, name: &str) -> String {
        let earlier = self.execution.inner.lock().history.journal.children_named(name);
        let id = match self.execution.head.info.restarts {
            0 => format!("{}/{name}", self.execution.id),
            restarts => format!("{}~{restarts}/{name}", self.execution.id),
        };
        fitted(if earlier == 0 { id } else { format!("{id}/{}", earlier + 1) })
    }
}

/// Replaces an id that is too long by its hash.
fn fitted(id: String) -> String {
    if id.len() <= NAME_BYTES_MAX { id } else { format!("{:032x}", xxh3_128(id.as_bytes())) }
}

impl<O> Child<'_, O> {
    /// Sets the id of the child. The operation fails if the workflow has another run with that id.
    pub fn id(self, id: &str) -> Self {
        Self { id: Some(id.to_owned()), ..self }
    }
}

impl<'a, O: DeserializeOwned + 'a> IntoFuture for Child<'a, O> {
    type Output = Result<O, Stop>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { flow, name, workflow, id, input, is_tuple, .. } = self;
        Box::pin(async move {
            let is_derived = id.is_none();
            let entry = |input| Ok((flow.child_entry(&name, workflow, id, &input, is_tuple)?, input));
            let (operation, input) = match input.and_then(entry) {
                Ok((entry, input)) => (flow.begin(entry).await, input),
                Err(why) => flow.execution.block(format!("child `{name}` cannot be stored: {why}")).await,
            };
            let child = flow.run_child(operation, &flow.scope, is_derived.then_some(&input));
            let outcome = flow.finish(operation, child.boxed()).await;
            operation.result(outcome, reading::decode).await.map(|(output, _hash)| output)
        })
    }
}
