//! `/metrics`: the metrics as text over HTTP, for Prometheus.

use std::sync::Arc;

use http_body_util::Full;
use hyper::{
    Request, Response, StatusCode,
    body::{Bytes, Incoming},
    header::{ALLOW, CONTENT_TYPE, HeaderValue},
};
use opentelemetry_prometheus::PrometheusExporter;
use opentelemetry_sdk::error::OTelSdkError;
use prometheus::{Encoder as _, Registry, TextEncoder};
use tokio::{
    net::TcpListener,
    sync::{Semaphore, oneshot},
};

use crate::{
    http,
    limit::{Limit, Limiter},
    task,
};

/// The metrics of a process, for Prometheus.
#[derive(Clone)]
pub struct Metrics(Registry);

/// An error encoding the metrics as text.
#[derive(Debug, thiserror::Error)]
#[error("the metrics cannot be written: {0}")]
pub struct Unreadable(String);

impl Metrics {
    pub(super) fn new() -> Self {
        Self(Registry::new())
    }

    /// Registers the reader that collects the metrics from a provider.
    pub(super) fn register_reader(&self) -> Result<PrometheusExporter, OTelSdkError> {
        opentelemetry_prometheus::exporter().with_registry(self.0.clone()).build()
    }

    /// Returns all metrics in the Prometheus text format.
    ///
    /// # Errors
    /// Fails if a metric cannot be encoded.
    pub fn text(&self) -> Result<String, Unreadable> {
        let mut text = Vec::new();
        let encoded = TextEncoder::new().encode(&self.0.gather(), &mut text);
        encoded.map_err(|error| Unreadable(error.to_string()))?;
        Ok(String::from_utf8_lossy(&text).into_owned())
    }

    /// Serves GET and HEAD requests for `/metrics` on the listener until cancelled. There is no encryption or
    /// authentication: anyone who can reach the socket can read the metrics.
    ///
    /// # Cancel safety
    /// Dropping the future stops the server.
    pub async fn serve(self, listener: TcpListener) {
        self.serve_with_probes(listener, http::PortTasks::default(), || None, |_path| None).await;
    }

    /// Like [`serve`](Self::serve). `probe` returns whether the health probe at a path succeeds, or `None` if
    /// the path is no probe. `node_limiter` returns the limit on connections once a node has started.
    pub(crate) async fn serve_with_probes(
        self,
        listener: TcpListener,
        tasks: http::PortTasks,
        node_limiter: impl Fn() -> Option<Limiter> + Sync,
        probe: impl Fn(&str) -> Option<bool> + Sync,
    ) {
        let scrapes = Arc::new(Semaphore::new(1));
        let respond = |request: Request<Incoming>| {
            let probed = probe(request.uri().path());
            self.respond(request, probed, &scrapes)
        };
        let default = Limiter::new(Limit::MetricsConnections, None);
        let limiter = || node_limiter().unwrap_or_else(|| default.clone());
        http::serve(&listener, limiter, &tasks, respond).await;
    }

    /// Reads the metrics on another thread, because the program's observers may block, and probes must not wait.
    async fn scrape(&self, scrapes: &Arc<Semaphore>) -> Result<String, Unreadable> {
        let turn = Arc::clone(scrapes).acquire_owned().await;
        let (metrics, (sender, text)) = (self.clone(), oneshot::channel());
        task::spawn_thread(move || {
            let _turn = turn;
            // The scraper may have gone.
            drop(sender.send(metrics.text()));
        });
        text.await.unwrap_or_else(|_dropped| Err(Unreadable("an observer panicked".to_owned())))
    }

    async fn respond(
        &self,
        request: Request<Incoming>,
        probed: Option<bool>,
        scrapes: &Arc<Semaphore>,
    ) -> Response<Full<Bytes>> {
        let is_metrics = request.uri().path() == "/metrics";
        let (status, text) = match probed {
            None if !is_metrics => (StatusCode::NOT_FOUND, "see /metrics\n".to_owned()),
            _ if !http::is_read(request.method()) => {
                (StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD are allowed\n".to_owned())
            }
            Some(true) => (StatusCode::OK, "ok\n".to_owned()),
            // The port has no authentication, so the reason is left out.
            Some(false) => (StatusCode::SERVICE_UNAVAILABLE, "`qmesh health` gives the reason\n".to_owned()),
            None => match self.scrape(scrapes).await {
                Ok(text) => (StatusCode::OK, text),
                Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
            },
        };
        let is_text = is_metrics && status == StatusCode::OK;
        let mut response = Response::new(Full::new(text.into()));
        *response.status_mut() = status;
        let kind = if is_text { prometheus::TEXT_FORMAT } else { "text/plain; charset=utf-8" };
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
        if status == StatusCode::METHOD_NOT_ALLOWED {
            response.headers_mut().insert(ALLOW, HeaderValue::from_static(http::READS));
        }
        response
    }
}

impl_debug!(Metrics);
