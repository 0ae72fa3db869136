//! The warm-up of a service: work that runs after each start, before the service accepts calls.

use std::{fmt, panic::AssertUnwindSafe, sync::Arc};

use futures_util::{FutureExt, future::BoxFuture};

use crate::{
    service::{Host, ServiceCore},
    task::user_code,
};

/// The context passed to a warm-up. See [`Server::ready_when`](crate::Server::ready_when).
#[derive(Clone, Debug)]
pub struct WarmUp {
    pub(crate) host: Arc<dyn Host>,
}

/// The function that warms a service up. It runs after each start and restart.
#[derive(Clone)]
pub(crate) struct WarmUpHook(Arc<dyn Fn(WarmUp) -> BoxFuture<'static, Result<(), String>> + Send + Sync>);

impl WarmUp {
    /// The name of the node that runs the service.
    #[must_use]
    pub fn node(&self) -> &str {
        self.host.name()
    }
}

impl WarmUpHook {
    pub(crate) fn new<F, E>(warm_up: impl Fn(WarmUp) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: fmt::Display,
    {
        let warm_up = Arc::new(warm_up);
        Self(Arc::new(move |context| {
            let warm_up = Arc::clone(&warm_up);
            Box::pin(async move { warm_up(context).await.map_err(|error| format!("{error:#}")) })
        }))
    }

    /// Runs `next` after this warm-up has succeeded.
    pub(crate) fn then(self, next: Self) -> Self {
        Self(Arc::new(move |context| {
            let (first, next) = ((self.0)(context.clone()), next.clone());
            Box::pin(async move {
                first.await?;
                (next.0)(context).await
            })
        }))
    }

    /// Runs the warm-up to completion.
    ///
    /// # Errors
    /// The warm-up failed or panicked.
    pub(crate) async fn run(&self, core: &ServiceCore) -> Result<(), String> {
        let warming = (self.0)(WarmUp { host: Arc::clone(&core.host) });
        let warming = user_code::recorded(core.service_address(), &"ready_when", warming);
        let warmed = AssertUnwindSafe(warming).catch_unwind().await;
        warmed
            .unwrap_or_else(|payload| Err(format!("it {}", crate::task::Panic::of(&*payload).without_data())))
    }
}

impl_debug!(WarmUpHook);
