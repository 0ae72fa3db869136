//! Checks whether a server is ready for requests.

use std::{sync::Once, time::Duration};

use http::{HeaderMap, Request, header::LOCATION, uri::PathAndQuery};
use parking_lot::Mutex;
use qmesh::{Backoff, NodeRef, diagnostics::Warning};
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout},
};

use crate::{
    body::{Body, INLINE_BYTES_MAX},
    statuses::{Status, Statuses},
    upstream::Upstream,
};

/// Timeout of a check. It is long, because a check queues behind requests. Callers avoid a hanging server sooner.
const CHECK_TIME_MAX: Duration = Duration::from_secs(10);
/// Delays between the checks of a server that is not ready.
const RECHECK: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));
/// Time that a server may take to start before the log reports it.
const REPORT_AFTER: Duration = Duration::from_secs(3);

/// A server and its health.
pub(crate) struct Health {
    pub(crate) service: String,
    pub(crate) upstream: Upstream,
    /// Without a path, a server is ready if it accepts connections.
    pub(crate) path: Option<PathAndQuery>,
    pub(crate) headers: HeaderMap,
    /// By default, 2xx and 3xx.
    pub(crate) statuses: Option<Statuses>,
    pub(crate) redirect_warning: Once,
    pub(crate) interval: Duration,
    /// Starts the next check at once.
    pub(crate) suspected: Notify,
    /// Why the last check failed.
    pub(crate) problem: Mutex<Option<String>>,
}

impl Health {
    /// Waits for a check that fails.
    pub(crate) async fn failed(&self) {
        loop {
            let _due = timeout(self.interval, self.suspected.notified()).await;
            if let Some(why) = self.check().await {
                return self.report(&why);
            }
        }
    }

    /// Waits for a check that passes.
    pub(crate) async fn passed(&self, node: &NodeRef) {
        let (mut backoff, since, mut is_reported) = (RECHECK, Instant::now(), self.problem.lock().is_some());
        while let Some(why) = self.check().await {
            if since.elapsed() >= REPORT_AFTER && !std::mem::replace(&mut is_reported, true) {
                self.report(&why);
            }
            sleep(backoff.next_delay(node.random())).await;
        }
        tracing::info!(target: "qmesh::http", service = self.service, url = %self.upstream.dialer.url, "the server is ready");
    }

    /// The finding for `qmesh doctor`.
    pub(crate) fn warning(&self) -> Option<Warning> {
        let (why, Self { service, upstream, .. }) = (self.problem.lock().clone()?, self);
        Some(Warning {
            about: service.clone(),
            what: format!("{service} gets no requests, because {} is not ready: {why}", upstream.dialer.url),
            advice: "read the server's log, and check its address and its health path".to_owned(),
        })
    }

    fn report(&self, why: &str) {
        let (service, url) = (&self.service, &self.upstream.dialer.url);
        tracing::warn!(target: "qmesh::http", service, %url, why, "the server is not ready, and gets no requests");
    }

    /// Returns the problem, if there is one.
    async fn check(&self) -> Option<String> {
        let problem = timeout(CHECK_TIME_MAX, self.probe()).await;
        let problem = problem.unwrap_or_else(|_late| Err("the health check timed out".to_owned())).err();
        self.problem.lock().clone_from(&problem);
        problem
    }

    async fn probe(&self) -> Result<(), String> {
        let Some(path) = &self.path else {
            return self.upstream.dialer.connect().await.map(drop).map_err(|error| error.to_string());
        };
        let request = own_request(path.clone(), &self.headers);
        let (head, body) =
            self.upstream.send(request).await.map_err(|why| why.detail().to_owned())?.into_parts();
        // Servers log an error for a response that is not read.
        let _unused = body.start(INLINE_BYTES_MAX, RECHECK.max()).await;
        let is_redirected_to_tls =
            head.headers.get(LOCATION).is_some_and(|it| it.as_bytes().starts_with(b"https:"));
        if is_redirected_to_tls && self.statuses.is_none() {
            self.redirect_warning.call_once(|| {
                tracing::warn!(
                    target: "qmesh::http", service = self.service,
                    "the health check is redirected to HTTPS, which counts as ready whatever the server's health; \
                     add --health-header 'X-Forwarded-Proto: https' --health-status 200"
                );
            });
        }
        let is_ready = match &self.statuses {
            Some(statuses) => statuses.contains(Status { http: head.status, grpc: None }),
            None => head.status.is_success() || head.status.is_redirection(),
        };
        if is_ready { Ok(()) } else { Err(format!("{} answers {}", path.path(), head.status)) }
    }
}

/// A GET that the node makes for itself.
pub(crate) fn own_request(path: PathAndQuery, headers: &HeaderMap) -> Request<Body> {
    let mut request = Request::new(Body::empty());
    (*request.uri_mut(), *request.headers_mut()) = (path.into(), headers.clone());
    request
}
