//! The client for OTLP over HTTP. It keeps one HTTP/1.1 connection, since an exporter sends one batch at a
//! time.

use std::{error::Error, iter::successors, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{
    HeaderMap, Request, Response,
    client::conn::http1::{self, SendRequest},
    header::{CONTENT_TYPE, HOST},
};
use hyper_util::rt::TokioIo;
use opentelemetry_http::{HttpClient, HttpError};
use parking_lot::Mutex;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::{
    task::Executor,
    telemetry::export::{
        connector::Connector,
        outage::Outage,
        target::{Endpoint, ExportTarget},
    },
};

/// Maximum size of a receiver's response. A larger one fails the export.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Posts the batches of one signal.
#[derive(Debug)]
pub(super) struct Client {
    endpoint: Endpoint,
    connector: Connector,
    headers: HeaderMap,
    timeout: Duration,
    executor: Executor,
    outage: Arc<Outage>,
    /// The connection of the last request, if that was answered.
    idle: Mutex<Option<Connection>>,
}

#[derive(Debug)]
struct Connection {
    requests: SendRequest<Full<Bytes>>,
    /// Reads and writes the socket. Its errors also fail the request.
    _driver: AbortOnDropHandle<hyper::Result<()>>,
}

impl Client {
    pub(super) fn new(target: &ExportTarget, executor: Executor, outage: Arc<Outage>) -> Self {
        Self {
            endpoint: target.endpoint.clone(),
            connector: target.connector.clone(),
            headers: target.headers.clone(),
            timeout: target.timeout,
            executor,
            outage,
            idle: Mutex::new(None),
        }
    }

    async fn post(&self, mut request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        // The exporter knows only the origin, because it logs its URL, and a path may contain a key.
        *request.uri_mut() = self.endpoint.path.parse()?;
        request.headers_mut().insert(HOST, self.endpoint.authority().parse()?);
        request.headers_mut().extend(self.headers.clone());
        let mut connection = self.connection().await?;
        let (head, body) = connection.requests.send_request(request.map(Full::new)).await?.into_parts();
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await?.to_bytes();
        *self.idle.lock() = Some(connection);
        // The exporter would log the body of a refusal, which may quote the credentials.
        let body = if head.status.is_success() { body } else { Bytes::new() };
        Ok(Response::from_parts(head, body))
    }

    /// Returns the idle connection, or a new one if the receiver has closed that.
    async fn connection(&self) -> Result<Connection, HttpError> {
        let idle = self.idle.lock().take();
        if let Some(mut connection) = idle
            && connection.requests.ready().await.is_ok()
        {
            return Ok(connection);
        }
        let (requests, driver) = http1::handshake(TokioIo::new(self.connector.connect().await?)).await?;
        Ok(Connection { requests, _driver: AbortOnDropHandle::new(self.executor.start(driver)) })
    }
}

/// Why data is lost although the response has a status of success, if it is.
fn loss_despite_success(response: &Response<Bytes>) -> Option<&'static str> {
    if !response.status().is_success() {
        return None;
    }
    let media_type = response.headers().get(CONTENT_TYPE);
    if media_type.is_some_and(|it| it.as_bytes().to_ascii_lowercase().starts_with(b"text/html")) {
        return Some("the response is an HTML page, so this is no OTLP receiver");
    }
    // The receiver's message is not shown, since it may quote the credentials.
    has_rejected_items(response.body()).then_some("the receiver has rejected some or all items of a batch")
}

/// Whether `partial_success` starts with a count of rejected items. For every signal, both are field 1.
fn has_rejected_items(body: &[u8]) -> bool {
    const PARTIAL_SUCCESS_TAG: u8 = 0x0a;
    const REJECTED_TAG: u8 = 0x08;
    let [PARTIAL_SUCCESS_TAG, rest @ ..] = body else { return false };
    let Some(length_end) = rest.iter().position(|byte| byte & 0x80 == 0) else { return false };
    matches!(rest.get(length_end + 1..), Some([REJECTED_TAG, 1..=u8::MAX, ..]))
}

/// The text of an error and of its sources.
fn with_sources(error: &(dyn Error + 'static)) -> String {
    let texts = successors(Some(error), |&error| error.source()).map(ToString::to_string);
    texts.collect::<Vec<_>>().join(": ")
}

// === impl Client ===

#[async_trait]
impl HttpClient for Client {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        // The SDK polls this on a thread without a runtime.
        let posted =
            self.executor.within(async { timeout(self.timeout, Box::pin(self.post(request))).await });
        let response = posted.await.unwrap_or_else(|_late| {
            Err(format!("no response within {} ms", self.timeout.as_millis()).into())
        });
        // A loss is not returned as an error, because the exporter would send the batch again.
        self.outage.set_cause(match &response {
            Ok(response) => loss_despite_success(response).map(str::to_owned),
            Err(error) => Some(with_sources(&**error)),
        });
        response
    }
}
