//! Jobs: the private functions that run on a service's state, as hooks or as the actor's own turns.

mod names;

use std::sync::Arc;

use futures_util::future::Either;

pub(crate) use self::names::method_of;
use crate::{
    call::Method,
    service::{
        Context,
        state::{RunningJob, StateRef},
    },
    supervisor::JobResult,
};

/// A private function that runs on the state `S` of a service, in a turn like a call.
///
/// It takes `&mut self` or `&self`, then a [`Context`], and then its message, if `Message` is `(T,)`. It is a plain or an
/// `async fn`, and returns nothing, or a `Result` with a human-readable error. The compiler infers `Form`.
///
/// A closure must annotate the types of its parameters: `|pad: &mut Pad, cx: &Context| { … }`. An async closure cannot
/// capture anything, so pass what it needs to [`Server::dependency`](crate::Server::dependency).
#[diagnostic::on_unimplemented(
    message = "this is not a job for a service with the state `{S}`",
    label = "not a job",
    note = "write `fn job(&mut self, cx: &Context)` in `impl {S}`; it may be `async`, and may take `&self`",
    note = "the handler of a message takes the message as a third parameter",
    note = "an async closure that captures a value is not a job: pass the value to `Server::dependency`",
    note = "a job returns `()` or `Result<(), E>` with `E: Display`"
)]
pub trait Job<'a, S, Form, Message = ()>: Send + Sync + 'static {
    /// Whether it takes `&mut self`.
    #[doc(hidden)]
    const IS_EXCLUSIVE: bool;

    /// Runs a plain function, or creates the future of an async one.
    #[doc(hidden)]
    fn start(&self, state: StateRef<'a>, cx: &'a Context, message: Message) -> RunningJob<'a>;
}

/// The form of a job `fn(&mut self, …)`.
#[derive(Debug)]
pub enum PlainMut {}
/// The form of a job `fn(&self, …)`.
#[derive(Debug)]
pub enum PlainRef {}
/// The form of a job `async fn(&mut self, …)`.
#[derive(Debug)]
pub enum AsyncMut {}
/// The form of a job `async fn(&self, …)`.
#[derive(Debug)]
pub enum AsyncRef {}

/// A job without a message and without its types.
#[derive(Clone)]
pub(crate) struct NamedJob {
    /// Describes it to telemetry, like a one-way method.
    pub(crate) method: &'static Method,
    start: Arc<StartJob>,
}

type StartJob = dyn for<'a> Fn(StateRef<'a>, &'a Context) -> RunningJob<'a> + Send + Sync;

impl NamedJob {
    pub(crate) fn new<S, Form, J: for<'a> Job<'a, S, Form>>(job: J) -> Self {
        let method = method_of(std::any::type_name::<J>(), <J as Job<'static, S, Form>>::IS_EXCLUSIVE);
        Self::from_fn(method, move |state, cx| job.start(state, cx, ()))
    }

    pub(crate) fn from_fn(
        method: &'static Method,
        start: impl for<'a> Fn(StateRef<'a>, &'a Context) -> RunningJob<'a> + Send + Sync + 'static,
    ) -> Self {
        Self { method, start: Arc::new(start) }
    }

    pub(crate) const fn name(&self) -> &'static str {
        self.method.name
    }

    pub(crate) fn start<'a>(&self, state: StateRef<'a>, cx: &'a Context) -> RunningJob<'a> {
        (self.start)(state, cx)
    }
}

impl_debug!(NamedJob, it => it.name());

pub(crate) fn finished<'a>(result: impl JobResult) -> RunningJob<'a> {
    Either::Left(std::future::ready(result.into_result()))
}

pub(crate) fn running<'a>(job: impl Future<Output: JobResult> + Send + 'a) -> RunningJob<'a> {
    Either::Right(Box::pin(async move { job.await.into_result() }))
}

// === impl Job ===

/// Implements one form, without a message and with one.
macro_rules! impl_job {
    ($form:ident, $state:ty, $access:ident, $is_exclusive:literal, $wrap:ident, $($returns:tt)+) => {
        #[diagnostic::do_not_recommend]
        impl<'a, S, F, R> Job<'a, S, $form> for F
        where
            S: Send + 'static,
            F: Fn($state, &'a Context) -> R + Send + Sync + 'static,
            R: $($returns)+,
        {
            const IS_EXCLUSIVE: bool = $is_exclusive;

            #[inline]
            fn start(&self, state: StateRef<'a>, cx: &'a Context, (): ()) -> RunningJob<'a> {
                $wrap(self(state.$access::<S>(), cx))
            }
        }

        #[diagnostic::do_not_recommend]
        impl<'a, S, F, R, T> Job<'a, S, $form, (T,)> for F
        where
            S: Send + 'static,
            F: Fn($state, &'a Context, T) -> R + Send + Sync + 'static,
            R: $($returns)+,
        {
            const IS_EXCLUSIVE: bool = $is_exclusive;

            #[inline]
            fn start(&self, state: StateRef<'a>, cx: &'a Context, (message,): (T,)) -> RunningJob<'a> {
                $wrap(self(state.$access::<S>(), cx, message))
            }
        }
    };
}

impl_job!(PlainMut, &'a mut S, into_mut, true, finished, JobResult);
impl_job!(PlainRef, &'a S, into_ref, false, finished, JobResult);
impl_job!(AsyncMut, &'a mut S, into_mut, true, running, Future<Output: JobResult> + Send + 'a);
impl_job!(AsyncRef, &'a S, into_ref, false, running, Future<Output: JobResult> + Send + 'a);
