//! Checks whether a server is ready for requests.

use std::time::Duration;

use http::{HeaderValue, Request, header::USER_AGENT, uri::PathAndQuery};
use parking_lot::Mutex;
use qmesh::{Backoff, NodeRef, diagnostics::Warning};
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout},
};

use crate::{
    body::{Body, INLINE_BYTES_MAX},
    upstream::{self, Upstream},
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
        tracing::info!(target: "qmesh::http", service = self.service, url = %self.upstream.url, "the server is ready");
    }

    /// The finding for `qmesh doctor`.
    pub(crate) fn warning(&self) -> Option<Warning> {
        let (why, Self { service, upstream, .. }) = (self.problem.lock().clone()?, self);
        Some(Warning {
            about: service.clone(),
            what: format!("{service} gets no requests, because {} is not ready: {why}", upstream.url),
            advice: "read the server's log, and check its address and its health path".to_owned(),
        })
    }

    fn report(&self, why: &str) {
        let (service, url) = (&self.service, &self.upstream.url);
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
            return upstream::connect(self.upstream.url.clone())
                .await
                .map(drop)
                .map_err(|error| error.to_string());
        };
        let mut request = Request::new(Body::empty());
        *request.uri_mut() = path.clone().into();
        request.headers_mut().insert(USER_AGENT, HeaderValue::from_static("qmesh-health"));
        let (head, body) =
            self.upstream.send(request).await.map_err(|why| why.detail().to_owned())?.into_parts();
        // Servers log an error for a response that is not read.
        let _unused = body.start(INLINE_BYTES_MAX, RECHECK.max()).await;
        let is_ready = head.status.is_success() || head.status.is_redirection();
        if is_ready { Ok(()) } else { Err(format!("{} answers {}", path.path(), head.status)) }
    }
}
