//! Publishes the HTTP server of another process under a name.

use std::{
    convert::Infallible,
    sync::{
        Arc, Once,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::{TryFutureExt as _, future::BoxFuture};
use http::{Request, Response, uri::PathAndQuery};
use qmesh::{Context, Failure, NodeRef, Outcome, raw::RawServerError};
use qmesh_ingress::Descriptors;

use crate::{
    body::Body,
    health::Health,
    service::{Backend, HttpServer, HttpService},
    upstream::Upstream,
    url::ServerUrl,
};

/// The default interval of the checks of a health path.
const HEALTH_EVERY: Duration = Duration::from_secs(1);
/// The default interval of the checks that only connect. A request that cannot connect starts one at once.
const CONNECT_EVERY: Duration = Duration::from_secs(10);
/// The connections for which the limit on open files is checked: one for each call in the default queue.
const EXPECTED_CONNECTIONS: usize = 1024;

/// An HTTP server to publish under a name in the mesh.
///
/// The server learns the verified caller from the header `qmesh-caller`. Any client that reaches the server
/// directly can forge that, so bind the server to loopback.
#[derive(Clone, Debug)]
pub struct Exposure {
    url: ServerUrl,
    health: Option<String>,
    check_every: Option<Duration>,
    allows_remote: bool,
}

/// The error for an [`Exposure`] with invalid settings.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ExposureError {
    /// The service cannot be created.
    #[error(transparent)]
    Service(#[from] RawServerError),
    /// The health path is invalid.
    #[error("the health path must start with a slash and have no spaces, as in /healthz")]
    HealthPath,
    /// The interval of the checks is zero.
    #[error("the interval of the health checks must not be zero")]
    Interval,
    /// The server may be on another host, and [that is not allowed](Exposure::allow_remote).
    #[error("{0} is not an address of this host, so requests would cross the network in plaintext")]
    Remote(ServerUrl),
}

impl Exposure {
    /// Exposes the server at this URL.
    #[must_use]
    pub const fn of(url: ServerUrl) -> Self {
        Self { url, health: None, check_every: None, allows_remote: false }
    }

    /// Sets a path that answers GET with 2xx or 3xx while the server is ready. By default, a server is ready while
    /// it accepts connections.
    #[must_use]
    pub fn health(self, path: impl Into<String>) -> Self {
        Self { health: Some(path.into()), ..self }
    }

    /// Sets the interval of the checks (default: 1 s with a health path, otherwise 10 s).
    #[must_use]
    pub fn check_every(self, interval: Duration) -> Self {
        Self { check_every: Some(interval), ..self }
    }

    /// Sets whether the server may be in another container or host, which is reached in plaintext (default: no).
    #[must_use]
    pub fn allow_remote(self, allows_remote: bool) -> Self {
        Self { allows_remote, ..self }
    }

    /// Creates the service `name`, which is in the directory while the server is ready. Several nodes may serve
    /// the same name.
    ///
    /// # Errors
    /// [`ExposureError`].
    pub fn server(self, name: &str) -> Result<HttpServer, ExposureError> {
        if !self.allows_remote && !self.url.is_local() {
            return Err(ExposureError::Remote(self.url));
        }
        let parse = |path: String| path.parse::<PathAndQuery>().ok().filter(|_| path.starts_with('/'));
        let path = self.health.map(|path| parse(path).ok_or(ExposureError::HealthPath)).transpose()?;
        let interval =
            self.check_every.unwrap_or_else(|| if path.is_some() { HEALTH_EVERY } else { CONNECT_EVERY });
        if interval.is_zero() {
            return Err(ExposureError::Interval);
        }
        let (upstream, (suspected, problem)) = (Upstream::new(self.url), Default::default());
        let health =
            Arc::new(Health { service: name.to_owned(), upstream, path, interval, suspected, problem });
        let registration = Once::new();
        Ok(HttpService::server(name, Arc::<Health>::clone(&health))?.ready_when(move |warm_up| {
            let (health, node) = (Arc::clone(&health), warm_up.node_ref());
            registration.call_once(|| {
                node.adopt_group(&format!("service/{}/upstream", health.service), &health.upstream.tasks);
                let health = Arc::downgrade(&health);
                node.diagnostics()
                    .add_check(move || Vec::from_iter(health.upgrade().and_then(|it| it.warning())));
            });
            async move {
                health.passed(&node).await;
                Ok::<_, Infallible>(())
            }
        }))
    }
}

impl Backend for Health {
    fn respond<'a>(
        &'a self,
        _: &'a NodeRef,
        request: Request<Body>,
    ) -> BoxFuture<'a, Result<Response<Body>, Failure>> {
        Box::pin(self.upstream.send(request).inspect_err(|failure| {
            if failure.outcome() == Outcome::NotExecuted {
                self.suspected.notify_one();
            }
        }))
    }

    fn start(self: Arc<Self>, cx: &Context) {
        let (readiness, node) = (cx.readiness(), cx.node_ref());
        let is_withdrawn = Arc::new(AtomicBool::new(false));
        cx.supervise("health", move || {
            let health = Arc::clone(&self);
            let readiness = readiness.clone();
            let node = node.clone();
            let is_withdrawn = Arc::clone(&is_withdrawn);
            async move {
                let _descriptors = Descriptors::expect(&node, EXPECTED_CONNECTIONS);
                loop {
                    let was_withdrawn = is_withdrawn.load(Relaxed);
                    if was_withdrawn {
                        health.passed(&node).await;
                    } else {
                        health.failed().await;
                    }
                    readiness.set(was_withdrawn);
                    is_withdrawn.store(!was_withdrawn, Relaxed);
                }
            }
        });
    }
}
