//! The service lifecycle: jobs that run on the state at startup, periodically, and at shutdown.

pub(super) mod drain;
pub(super) mod hand_over;
pub(super) mod readiness;
pub(super) mod tasks;
pub(super) mod warm_up;

use std::{any::type_name, fmt, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;

use crate::service::Context;

/// A lifecycle job, which runs with exclusive access to a service's state, like a `&mut self` call.
///
/// An `async fn` that takes the state and a [`Context`] is a job, and so is an async closure with the same
/// parameters. It returns nothing, or a `Result` with a human-readable error. See
/// [`Server::started`](crate::Server::started).
///
/// A closure must annotate the types of both parameters, and cannot capture anything: `async |pad: &mut Pad,
/// cx: &Context| { … }`. Pass what the job needs to [`Server::dependency`](crate::Server::dependency).
#[diagnostic::on_unimplemented(
    message = "this is not a job for a service with the state `{S}`",
    label = "not a job",
    note = "write `async fn job(&mut self, cx: &Context)` in `impl {S}`, or `async |state: &mut {S}, cx: &Context| {{ … }}`",
    note = "an async closure that captures a value is not a job: pass the value to `Server::dependency`",
    note = "a job returns `()` or `Result<(), E>` with `E: Display`"
)]
pub trait Job<'a, S: 'a>: Send + Sync {
    /// Runs the job once.
    fn run(&self, service: &'a mut S, cx: &'a Context) -> BoxFuture<'a, Result<(), String>>;
}

/// The return type of a [`Job`]: `()` or a `Result`.
pub trait JobResult {
    /// Converts the error to a string with `{:#}`, so that an `anyhow` error shows all its causes.
    ///
    /// # Errors
    /// The job failed.
    fn into_result(self) -> Result<(), String>;
}

/// Creates the state of a service, or returns an error message. The argument is the entity's key, or empty
/// for a service with one state.
pub(crate) type Factory<S> = Arc<dyn Fn(&str) -> Result<S, String> + Send + Sync>;

/// A job and its human-readable name.
pub(crate) struct NamedJob<S> {
    pub(crate) name: &'static str,
    pub(crate) job: Arc<dyn for<'a> Job<'a, S>>,
}

/// All jobs of a service.
pub(crate) struct Lifecycle<S> {
    /// Runs after the state is created, before the service accepts calls.
    pub(crate) started: Option<NamedJob<S>>,
    /// Periodic jobs, each with the delay from the end of one run to the start of the next.
    pub(crate) intervals: Vec<(Duration, NamedJob<S>)>,
    /// Runs when the node shuts down, after the last call.
    pub(crate) stopping: Option<NamedJob<S>>,
}

impl<S: 'static> NamedJob<S> {
    pub(crate) fn new<J: for<'a> Job<'a, S> + 'static>(job: J) -> Self {
        // The name is the last segment of a path such as `shop::Shop::prune`. A closure is named after the
        // function that contains it.
        let name = type_name::<J>().trim_end_matches("::{{closure}}").rsplit("::").next().unwrap_or_default();
        Self { name, job: Arc::new(job) }
    }
}

impl<S> Lifecycle<S> {
    pub(crate) const NONE: Self = Self { started: None, intervals: Vec::new(), stopping: None };
}

// === impl Job, NamedJob, Lifecycle ===

#[diagnostic::do_not_recommend]
impl<'a, S, F, R> Job<'a, S> for F
where
    S: 'a,
    F: Fn(&'a mut S, &'a Context) -> R + Send + Sync,
    R: Future + Send + 'a,
    R::Output: JobResult,
{
    fn run(&self, service: &'a mut S, cx: &'a Context) -> BoxFuture<'a, Result<(), String>> {
        let running = self(service, cx);
        Box::pin(async move { running.await.into_result() })
    }
}

impl JobResult for () {
    fn into_result(self) -> Result<(), String> {
        Ok(())
    }
}

impl<E: fmt::Display> JobResult for Result<(), E> {
    fn into_result(self) -> Result<(), String> {
        self.map_err(|error| format!("{error:#}"))
    }
}

impl<S> Clone for NamedJob<S> {
    fn clone(&self) -> Self {
        Self { name: self.name, job: Arc::clone(&self.job) }
    }
}

impl<S> Clone for Lifecycle<S> {
    fn clone(&self) -> Self {
        let Self { started, intervals, stopping } = self;
        Self { started: started.clone(), intervals: intervals.clone(), stopping: stopping.clone() }
    }
}
