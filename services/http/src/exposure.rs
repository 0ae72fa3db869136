//! Publishes the HTTP server of another process under a name.

use std::{
    convert::Infallible,
    sync::{
        Arc, Once,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{TryFutureExt as _, future::BoxFuture};
use http::{
    HeaderMap, HeaderName, HeaderValue, Request, Response,
    header::{ACCEPT, HOST, USER_AGENT},
    uri::PathAndQuery,
};
use qmesh::{Context, Failure, NodeRef, Outcome, raw::RawServerError, server::TaskGroup};
use qmesh_ingress::Descriptors;
use tokio::time::timeout;

use crate::{
    body::Body,
    dialer::Dialer,
    health::{Health, own_request},
    profile::{Profile, ProfileError},
    routes::Table,
    service::{Backend, HttpServer, HttpService},
    statuses::Statuses,
    upstream::Upstream,
    url::{ServerUrl, Transport},
};

/// The default interval of the checks of a health path.
const HEALTH_EVERY: Duration = Duration::from_secs(1);
/// The default interval of the checks that only connect. A request that cannot connect starts one at once.
const CONNECT_EVERY: Duration = Duration::from_secs(10);
/// The connections for which the limit on open files is checked: one for each call in the default queue.
const EXPECTED_CONNECTIONS: usize = 1024;
/// Maximum size of a document that is fetched from the server.
const DOCUMENT_BYTES_MAX: usize = 32 << 20;
/// Timeout for fetching such a document.
const DOCUMENT_TIME_MAX: Duration = Duration::from_secs(30);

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
    health_headers: Vec<(HeaderName, HeaderValue)>,
    health_statuses: Option<Statuses>,
    host: Option<HeaderValue>,
    authorities: Option<String>,
    server_name: Option<String>,
    profile: Option<Profile>,
}

/// An exposed server.
struct Exposed {
    health: Arc<Health>,
    /// Replaces the `Host` of each request.
    host: Option<HeaderValue>,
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
    /// The statuses of the health check are not HTTP's, or it has no path.
    #[error("the statuses of a health check must be HTTP's, and need a health path")]
    HealthStatuses,
    /// A setting for TLS is invalid, or the server has no TLS.
    #[error("{0}")]
    Tls(String),
    /// A route is invalid.
    #[error(transparent)]
    Profile(#[from] ProfileError),
    /// The server has not answered a [request for a document](Exposure::fetch), or with a status from 500 up. It may
    /// still be starting.
    #[error("{0}")]
    NotReady(String),
    /// The server does not have that document.
    #[error("{0}")]
    NoDocument(String),
}

impl Exposure {
    /// Exposes the server at this URL.
    #[must_use]
    pub const fn of(url: ServerUrl) -> Self {
        Self {
            url,
            health: None,
            check_every: None,
            allows_remote: false,
            health_headers: Vec::new(),
            health_statuses: None,
            host: None,
            authorities: None,
            server_name: None,
            profile: None,
        }
    }

    /// Sets a path that answers GET with 2xx or 3xx while the server is ready. By default, a server is ready while
    /// it accepts connections.
    #[must_use]
    pub fn health(self, path: impl Into<String>) -> Self {
        Self { health: Some(path.into()), ..self }
    }

    /// Adds a header to the health checks and to [`fetch`](Self::fetch), such as `Host` or `X-Forwarded-Proto`.
    #[must_use]
    pub fn health_header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.health_headers.push((name, value));
        self
    }

    /// Sets the statuses with which the health path shows that the server is ready (default: 2xx and 3xx).
    #[must_use]
    pub fn health_statuses(self, statuses: Statuses) -> Self {
        Self { health_statuses: Some(statuses), ..self }
    }

    /// Sets the routes, the meaning of statuses and the sticky sessions.
    #[must_use]
    pub fn profile(self, profile: Profile) -> Self {
        Self { profile: Some(profile), ..self }
    }

    /// Replaces the `Host` of all requests, for a server that has several sites (default: the client's).
    #[must_use]
    pub fn host_header(self, host: HeaderValue) -> Self {
        Self { host: Some(host), ..self }
    }

    /// Verifies a server with TLS by these PEM certificates (default: the system's).
    #[must_use]
    pub fn server_ca(self, pem: impl Into<String>) -> Self {
        Self { authorities: Some(pem.into()), ..self }
    }

    /// Sets the name that the certificate of a server with TLS must have (default: the URL's host).
    #[must_use]
    pub fn server_name(self, name: impl Into<String>) -> Self {
        Self { server_name: Some(name.into()), ..self }
    }

    /// Sets the interval of the checks (default: 1 s with a health path, otherwise 10 s).
    #[must_use]
    pub fn check_every(self, interval: Duration) -> Self {
        Self { check_every: Some(interval), ..self }
    }

    /// Sets whether the server may be in another container or host, which is reached in plaintext (default: no).
    /// A server with TLS may be anywhere.
    #[must_use]
    pub fn allow_remote(self, allows_remote: bool) -> Self {
        Self { allows_remote, ..self }
    }

    /// Gets a document from the server, such as `/openapi.json` for [`Profile::openapi`].
    ///
    /// # Errors
    /// [`NotReady`](ExposureError::NotReady), [`NoDocument`](ExposureError::NoDocument), or an invalid setting.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn fetch(&self, path: &str) -> Result<Bytes, ExposureError> {
        let (upstream, url) = (self.upstream()?, &self.url);
        let target =
            parse_path(path).ok_or_else(|| ExposureError::NoDocument(format!("{path:?} is no path")))?;
        let mut request = own_request(target, &self.own_headers());
        let formats = HeaderValue::from_static("application/json, */*;q=0.5");
        request.headers_mut().entry(ACCEPT).or_insert(formats);
        let fetching = async {
            let (head, body) = upstream.send(request).await?.into_parts();
            Ok::<_, Failure>((head.status, body.bytes(DOCUMENT_BYTES_MAX).await))
        };
        let (status, body) = match timeout(DOCUMENT_TIME_MAX, fetching).await {
            Ok(fetched) => fetched.map_err(|why| ExposureError::NotReady(why.detail().to_owned()))?,
            Err(_elapsed) => return Err(ExposureError::NotReady(format!("{url} does not answer in time"))),
        };
        let answer = format!("{url} answers GET {path} with {status}");
        match body {
            _ if status.is_server_error() => Err(ExposureError::NotReady(answer)),
            _ if !status.is_success() => Err(ExposureError::NoDocument(answer)),
            body => body.map_err(|why| ExposureError::NoDocument(format!("{answer}, but {}", why.detail()))),
        }
    }

    fn upstream(&self) -> Result<Upstream, ExposureError> {
        let Self { url, authorities, server_name, .. } = self;
        if url.transport == Transport::Tcp && !self.allows_remote && !url.is_local() {
            return Err(ExposureError::Remote(url.clone()));
        }
        if url.transport != Transport::Tls && (authorities.is_some() || server_name.is_some()) {
            return Err(ExposureError::Tls(format!(
                "{url} has no TLS, so it takes no CA and no server name"
            )));
        }
        let dialer = Dialer::new(url.clone(), authorities.as_deref(), server_name.as_deref());
        let dialer =
            dialer.map_err(|why| ExposureError::Tls(format!("the server's CA is invalid: {why}")))?;
        Ok(Upstream::new(dialer, TaskGroup::default()))
    }

    fn own_headers(&self) -> HeaderMap {
        let mut headers = HeaderMap::from_iter(self.health_headers.iter().cloned());
        headers.entry(USER_AGENT).or_insert(HeaderValue::from_static("qmesh-health"));
        if let Some(host) = &self.host {
            headers.entry(HOST).or_insert_with(|| host.clone());
        }
        headers
    }

    /// Creates the service `name`, which is in the directory while the server is ready. Several nodes may serve
    /// the same name.
    ///
    /// # Errors
    /// [`ExposureError`].
    pub fn server(self, name: &str) -> Result<HttpServer, ExposureError> {
        let (upstream, headers) = (self.upstream()?, self.own_headers());
        let path = self.health.map(|path| parse_path(&path).ok_or(ExposureError::HealthPath)).transpose()?;
        if self.health_statuses.as_ref().is_some_and(|it| path.is_none() || !it.has_only_http()) {
            return Err(ExposureError::HealthStatuses);
        }
        let interval =
            self.check_every.unwrap_or_else(|| if path.is_some() { HEALTH_EVERY } else { CONNECT_EVERY });
        if interval.is_zero() {
            return Err(ExposureError::Interval);
        }
        let (suspected, problem) = Default::default();
        let health = Arc::new(Health {
            service: name.to_owned(),
            upstream,
            path,
            headers,
            statuses: self.health_statuses,
            redirect_warning: Once::new(),
            interval,
            suspected,
            problem,
        });
        let exposed = Arc::new(Exposed { health: Arc::clone(&health), host: self.host });
        let (table, registration) = (Table::new(self.profile.unwrap_or_default())?, Once::new());
        Ok(HttpService::server(name, table, exposed)?.ready_when(move |warm_up| {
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

fn parse_path(path: &str) -> Option<PathAndQuery> {
    path.parse().ok().filter(|_| path.starts_with('/'))
}

impl Backend for Exposed {
    fn respond<'a>(
        &'a self,
        _: &'a NodeRef,
        mut request: Request<Body>,
    ) -> BoxFuture<'a, Result<Response<Body>, Failure>> {
        if let Some(host) = &self.host {
            request.headers_mut().insert(HOST, host.clone());
        }
        Box::pin(self.health.upstream.send(request).inspect_err(|failure| {
            if failure.outcome() == Outcome::NotExecuted {
                self.health.suspected.notify_one();
            }
        }))
    }

    fn start(self: Arc<Self>, cx: &Context) {
        let (readiness, node) = (cx.readiness(), cx.node_ref());
        let is_withdrawn = Arc::new(AtomicBool::new(false));
        cx.supervise("health", move || {
            let health = Arc::clone(&self.health);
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
