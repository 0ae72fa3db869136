//! What the engine and a [remote function](crate::remote) exchange. Values of the function are `MessagePack`.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use qmesh::{
    Failure,
    durable::{StoredCall, StoredResponse},
};
use serde_json::Value;

use crate::{
    attempts::{Attempt, Policy},
    stop::Stop,
    value::JsonType,
};

/// A workflow's function that runs in other processes.
pub trait RemoteFunction: Send + Sync + 'static {
    /// The type of its input.
    fn input(&self) -> Arc<dyn JsonType>;

    /// Waits for a process that can execute the run with this id.
    fn open<'a>(&'a self, run: &'a str) -> BoxFuture<'a, Arc<dyn Session>>;
}

/// One pass of the function through a run. Dropping it ends that.
pub trait Session: Send + Sync + 'static {
    /// Identifies the process among those of this node.
    fn process(&self) -> u64;

    /// Passes an event to the function, and returns what it does until it waits again.
    fn decide(&self, event: Event, position: Position) -> BoxFuture<'_, Result<Vec<Command>, Interruption>>;

    /// Runs the body of the step or compensation with this index.
    fn attempt(
        &self,
        index: usize,
        attempt: Attempt,
    ) -> BoxFuture<'_, Result<Result<Bytes, Stop>, Interruption>>;
}

/// A call of the function.
pub trait RemoteCall: Send + Sync + 'static {
    /// Its receiver and arguments, as one value. A replay must have an equal one.
    fn identity(&self) -> &[u8];

    /// Encodes it. A replay does not ask for this.
    fn store(&self) -> BoxFuture<'_, Result<StoredCall, String>>;

    /// Converts the body of its response to a value of the function. The journal keeps that.
    fn convert<'a>(&'a self, response: &'a StoredResponse) -> BoxFuture<'a, Result<Bytes, String>>;
}

/// Why a process has no answer.
#[derive(Debug)]
pub enum Interruption {
    /// It is leaving, or does not respond, so it was not asked.
    NotSent,
    /// It has ended meanwhile.
    Lost,
    /// Its answer is invalid or late, for this reason, which blocks the run.
    Invalid(String),
}

/// Where in the journal an event is.
#[derive(Clone, Copy, Debug)]
pub struct Position {
    /// Whether the journal has no further operations, and may get some.
    pub is_live: bool,
    /// Whether the journal is half full.
    pub is_long: bool,
}

/// What the function reacts to.
#[derive(Debug)]
#[expect(missing_docs, reason = "the worker protocol describes the fields")]
pub enum Event {
    /// The first event.
    Start { input: Bytes, version: u32, patches: Vec<String> },
    /// The operation with this index has ended.
    Ended(usize, Ending),
}

/// How an operation has ended.
#[derive(Debug)]
pub enum Ending {
    /// A sleep.
    Done,
    /// A reading of the clock, in Unix milliseconds.
    Time(u64),
    /// A step, signal or child with its value.
    Value(Bytes),
    /// Any operation without a result.
    Stopped(Stop),
    /// A call, with a [converted](RemoteCall::convert) body.
    Response(StoredResponse),
    /// A call without a response.
    Failure(Failure),
}

/// What the function does. `Begin` and `UndoStep` take the next index, from 0.
#[expect(missing_docs, missing_debug_implementations, reason = "the worker protocol describes these")]
pub enum Command {
    Begin(String, Work),
    UndoStep(String),
    Undo(String, Arc<dyn RemoteCall>),
    After { outcomes: Vec<usize>, task: u64 },
    Cancel(usize),
    Patch(String),
    Progress(Value),
    Attribute(String, String),
    Return(Value),
    Restart(Value),
    Fail { message: String, cause: Option<usize> },
    Block(String),
}

/// The content of an operation.
#[expect(missing_docs, missing_debug_implementations, reason = "the worker protocol describes these")]
pub enum Work {
    Step { arguments: Option<Bytes>, policy: Policy },
    Call { call: Arc<dyn RemoteCall>, policy: Policy },
    Sleep(Duration),
    SleepUntil { unix_ms: u64 },
    Signal { value: Arc<dyn JsonType>, within: Option<Duration> },
    Child { workflow: String, id: Option<String>, input: Value, output: Arc<dyn JsonType> },
    Now,
}
