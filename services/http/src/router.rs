//! Serves a `tower::Service`, such as an axum `Router`, without a port.

use std::{panic::AssertUnwindSafe, sync::Arc};

use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use http::{Request, Response, header::UPGRADE};
use hyper::{body::Incoming, client, service::service_fn};
use hyper_util::rt::TokioIo;
use qmesh::{Failure, NodeRef, Outcome, Reason, raw::RawServerError};
use tower::{BoxError, Service, ServiceExt as _, util::BoxCloneSyncService};

use crate::{
    body::Body,
    exposure::ExposureError,
    profile::Profile,
    routes::Table,
    service::{Backend, HttpServer, HttpService},
};

/// The buffer of the in-memory connection that carries an upgrade.
const PIPE_BYTES: usize = 64 << 10;

struct Router {
    service: BoxCloneSyncService<Request<Body>, Response<Body>, Failure>,
    /// The row of the supervision tree that reports panics.
    row: String,
}

/// Creates the HTTP service `name` from a `tower::Service` of requests, such as an axum `Router`.
///
/// Requests have the same headers as those of an [`Exposure`](crate::Exposure), among them `qmesh-caller`. Calls
/// that a handler makes inherit the request's deadline and trace, unless it asks for an upgrade.
///
/// # Errors
/// The name is invalid.
pub fn server<S, B>(name: &str, service: S) -> Result<HttpServer, RawServerError>
where
    S: Service<
            Request<Body>,
            Response = Response<B>,
            Error: Into<BoxError> + 'static,
            Future: Send + 'static,
        >,
    S: Clone + Send + Sync + 'static,
    B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    HttpService::server(name, Table::plain(), Router::new(name, service))
}

/// Like [`server`], with routes, chosen statuses or sticky sessions.
///
/// # Errors
/// The name or a route is invalid.
pub fn server_with<S, B>(name: &str, service: S, profile: Profile) -> Result<HttpServer, ExposureError>
where
    S: Service<
            Request<Body>,
            Response = Response<B>,
            Error: Into<BoxError> + 'static,
            Future: Send + 'static,
        >,
    S: Clone + Send + Sync + 'static,
    B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    Ok(HttpService::server(name, Table::new(profile)?, Router::new(name, service))?)
}

impl Router {
    fn new<S, B>(name: &str, service: S) -> Arc<Self>
    where
        S: Service<
                Request<Body>,
                Response = Response<B>,
                Error: Into<BoxError> + 'static,
                Future: Send + 'static,
            >,
        S: Clone + Send + Sync + 'static,
        B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        let service =
            service.map_response(|it| it.map(|body| Body::new(body, Reason::ConnectionLost))).map_err(failed);
        Arc::new(Self { service: BoxCloneSyncService::new(service), row: format!("service/{name}/handlers") })
    }

    /// Only a hyper connection can give a handler an upgrade, so this runs one in memory.
    async fn upgrade(&self, node: &NodeRef, request: Request<Body>) -> hyper::Result<Response<Body>> {
        let ((near, far), service) = (tokio::io::duplex(PIPE_BYTES), self.service.clone());
        let service = service_fn(move |request: Request<Incoming>| {
            service.clone().oneshot(request.map(|_| Body::empty()))
        });
        let (mut sender, connection) = client::conn::http1::handshake(TokioIo::new(near)).await?;
        // Both tasks end with the exchange, which also gets their errors.
        node.spawn_named(
            "http/upgrades",
            hyper::server::conn::http1::Builder::new()
                .serve_connection(TokioIo::new(far), service)
                .with_upgrades()
                .map(drop),
        );
        node.spawn_named("http/upgrades", connection.with_upgrades().map(drop));
        Ok(sender.send_request(request).await?.map(|body| Body::new(body, Reason::ConnectionLost)))
    }
}

impl Backend for Router {
    fn respond<'a>(
        &'a self,
        node: &'a NodeRef,
        request: Request<Body>,
    ) -> BoxFuture<'a, Result<Response<Body>, Failure>> {
        Box::pin(async move {
            // Leave the service's actor, so that handlers run in parallel.
            tokio::task::yield_now().await;
            if request.headers().contains_key(UPGRADE) {
                self.upgrade(node, request).await.map_err(failed)
            } else {
                // A panic fails only its request, as under `axum::serve`.
                let payload =
                    match AssertUnwindSafe(self.service.clone().oneshot(request)).catch_unwind().await {
                        Ok(response) => return response,
                        Err(payload) => payload,
                    };
                // Look up the group only to report, because that takes a lock of the whole node.
                node.task_group(&self.row).report_panic(&*payload);
                Err(Failure::new(Outcome::Unknown, Reason::Panicked, "the handler panicked"))
            }
        })
    }
}

fn failed(error: impl Into<BoxError>) -> Failure {
    Failure::new(Outcome::Unknown, Reason::Unavailable, format!("the handler failed: {}", error.into()))
}
