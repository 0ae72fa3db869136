//! Children: runs that a run starts and awaits.

use std::marker::PhantomData;

use futures_util::{FutureExt as _, future::BoxFuture};
use qmesh::{ServiceClient as _, durable::Storable as _};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use xxhash_rust::xxh3::xxh3_128;

use super::Flow;
use crate::{
    client::Workflow,
    contract::{Parent, RunsClient},
    fingerprint,
    journal::{ChildRun, Entry, Kind},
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
    /// stands for the parent after its first restart.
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

    fn child_entry(
        &self,
        name: &str,
        workflow: &str,
        id: Option<String>,
        input: Value,
        is_tuple: bool,
    ) -> Result<Entry, String> {
        let execution = &*self.execution;
        let fingerprint = fingerprint::of_child(workflow, id.as_deref(), &input, is_tuple);
        let (id, number) =
            (id.unwrap_or_else(|| self.child_id(name)), execution.inner.lock().history.journal.len());
        let operation = execution.operation_id(number);
        let parent = Parent { workflow: execution.workflow.clone(), id: self.id(), operation };
        let call = self.client_named::<RunsClient>(workflow).by_key(&id).start_child(input, parent).store();
        let call = Some(call.map_err(|failure| failure.detail().to_owned())?.into());
        let child = Some(ChildRun { workflow: workflow.to_owned(), id, is_cancelled: false });
        Ok(Entry { fingerprint, call, child, ..Entry::new(Kind::Child, name) })
    }

    fn child_id(&self, name: &str) -> String {
        let earlier = self.execution.inner.lock().history.journal.children_named(name);
        let id = match self.execution.head.info.restarts {
            0 => format!("{}/{name}", self.execution.id),
            restarts => format!("{}~{restarts}/{name}", self.execution.id),
        };
        let id = if earlier == 0 { id } else { format!("{id}/{}", earlier + 1) };
        if id.len() <= NAME_BYTES_MAX { id } else { format!("{:032x}", xxh3_128(id.as_bytes())) }
    }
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
            let operation =
                match input.and_then(|input| flow.child_entry(&name, workflow, id, input, is_tuple)) {
                    Ok(entry) => flow.begin(entry).await,
                    Err(why) => flow.execution.block(format!("child `{name}` cannot be stored: {why}")).await,
                };
            let outcome = operation.run(operation.child(&flow.scope).boxed()).await;
            operation.result(outcome, |it| value::from_json(&value::decode(it)?)).await
        })
    }
}
