//! The client for one gRPC server: its current connection, token and health check.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, header::AUTHORIZATION};
use prost::Message;
use qmesh::{Failure, Outcome, Readiness, Reason, Receiver, outside::WebConnector};
use tokio::{
    fs::File,
    io::AsyncReadExt as _,
    sync::Mutex,
    time::{sleep, timeout},
};
use tonic::body::Body;

use super::{
    Target,
    connection::Connection,
    exchange::{self, Reply, UnaryReply},
};

/// Timeout for connecting to the server, and for a health check. After it, the endpoint is withdrawn.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before an unresponsive server is checked again.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// Minimum delay between checks, so that a server that closes every connection is not flooded.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Maximum length of the bearer token. A longer one is rejected.
const TOKEN_BYTES_MAX: u64 = 16 * 1024;
/// `ServingStatus.NOT_SERVING` of gRPC's health service.
const NOT_SERVING: i32 = 2;

/// The client for one gRPC server.
#[derive(Debug)]
pub(super) struct Link {
    target: Target,
    tls: Option<WebConnector>,
    token_file: Option<PathBuf>,
    /// The value of the header `authorization`, which is marked as sensitive.
    authorization: ArcSwapOption<HeaderValue>,
    /// Locked while a call connects, so that other calls wait for the same connection.
    connection: Mutex<Option<Arc<Connection>>>,
}

/// `grpc.health.v1.HealthCheckResponse`.
#[derive(Clone, Copy, Message)]
struct Health {
    #[prost(int32, tag = "1")]
    status: i32,
}

impl Link {
    pub(super) fn new(target: Target, tls: Option<WebConnector>, token_file: Option<PathBuf>) -> Self {
        Self { target, tls, token_file, authorization: ArcSwapOption::empty(), connection: Mutex::default() }
    }

    pub(super) fn token_file(&self) -> Option<&Path> {
        self.token_file.as_deref()
    }

    /// Loads the token file, if any. On error, the previous token is kept.
    pub(super) async fn read_token(&self) -> io::Result<()> {
        let Some(path) = &self.token_file else { return Ok(()) };
        let mut text = String::new();
        let length = File::open(path).await?.take(TOKEN_BYTES_MAX + 1).read_to_string(&mut text).await?;
        let token = text.trim();
        let is_token = length as u64 <= TOKEN_BYTES_MAX
            && !token.is_empty()
            && token.bytes().all(|byte| byte.is_ascii_graphic());
        let header = HeaderValue::try_from(format!("Bearer {token}")).ok().filter(|_| is_token);
        let mut header = header.ok_or_else(|| {
            let rule = format!("a token is one word of printable ASCII, of {TOKEN_BYTES_MAX} bytes at most");
            io::Error::new(io::ErrorKind::InvalidData, rule)
        })?;
        header.set_sensitive(true);
        self.authorization.store(Some(Arc::new(header)));
        Ok(())
    }

    /// The request for a call of the method at `path`, with the token.
    pub(super) fn request(
        &self,
        path: &str,
        mut headers: HeaderMap,
        messages: Receiver<Bytes>,
    ) -> Result<Request<Body>, Failure> {
        if let Some(authorization) = self.authorization.load().as_deref() {
            headers.insert(AUTHORIZATION, authorization.clone());
        }
        exchange::request(&self.target, path, headers, messages)
    }

    /// Sends a request, and waits for the headers of the reply.
    ///
    /// # Errors
    /// The outcome of the failure is *not executed* if no part of the request was sent, and *unknown*
    /// otherwise.
    pub(super) async fn send(&self, mut request: Request<Body>) -> Result<Reply, Failure> {
        // A connection that the server is closing only fails at its next request, so retry once on a new
        // connection.
        for _ in 0..2 {
            let connection = self.connection().await?;
            match connection.sender().try_send_request(request).await {
                Ok(response) => return Reply::read(response, connection),
                Err(mut error) => match error.take_message() {
                    Some(unsent) => request = unsent,
                    None => return Err(exchange::broken(&error.into_error())),
                },
            }
        }
        Err(self.unreachable("it closed two connections in a row"))
    }

    /// Returns the open connection, connecting if necessary.
    ///
    /// # Errors
    /// Fails with the outcome *not executed* if the server cannot be reached.
    pub(super) async fn connection(&self) -> Result<Arc<Connection>, Failure> {
        let mut current = self.connection.lock().await;
        if let Some(open) = current.as_ref().filter(|open| !open.is_closed()) {
            return Ok(Arc::clone(open));
        }
        *current = None;
        match timeout(RESPONSE_TIMEOUT, Box::pin(Connection::open(&self.target, self.tls.as_ref()))).await {
            Ok(Ok(open)) => Ok(Arc::clone(current.insert(Arc::new(open)))),
            Ok(Err(error)) => Err(self.unreachable(&error.to_string())),
            Err(_late) => Err(self.unreachable("no connection in time")),
        }
    }

    /// Makes the next call reconnect. Calls in flight keep their connection.
    pub(super) async fn disconnect(&self) {
        *self.connection.lock().await = None;
    }

    /// Resolves when a health check succeeds.
    pub(super) async fn wait_until_healthy(&self) {
        while self.check().await.is_err() {
            sleep(RETRY_AFTER).await;
        }
    }

    /// Keeps the endpoint in the directory only while the server is healthy.
    pub(super) async fn watch(&self, readiness: Readiness, check_every: Duration) {
        let (mut was_healthy, mut had_token) = (true, true);
        loop {
            let read = self.read_token().await;
            if let (Err(error), true) = (&read, had_token) {
                tracing::warn!(target: "qmesh::import", %error, "the token's file cannot be read; the previous token stays in use");
            }
            let checked = self.check().await;
            readiness.set(checked.is_ok());
            if let (Err(failure), true) = (&checked, was_healthy) {
                let (server, why) = (self.target.to_string(), failure.detail());
                tracing::warn!(target: "qmesh::import", server, why, "the endpoint is withdrawn");
            }
            (was_healthy, had_token) = (checked.is_ok(), read.is_ok());
            match checked {
                Ok(connection) => {
                    drop(tokio::join!(sleep(CHECK_INTERVAL_MIN), timeout(check_every, connection.closed())));
                }
                Err(_) => sleep(RETRY_AFTER).await,
            }
        }
    }

    /// Queries the server's health service. A server that does not implement that service counts as healthy.
    async fn check(&self) -> Result<Arc<Connection>, Failure> {
        let querying = async {
            let request =
                self.request("/grpc.health.v1.Health/Check", HeaderMap::new(), Receiver::of([Bytes::new()]))?;
            self.send(request).await?.single().await
        };
        match timeout(RESPONSE_TIMEOUT, querying).await {
            Ok(Ok(UnaryReply { result: Ok(health), .. }))
                if Health::decode(&health[..]).is_ok_and(|health| health.status == NOT_SERVING) =>
            {
                Err(self.unreachable("its health service says NOT_SERVING"))
            }
            Ok(Ok(_reply)) => self.connection().await,
            Ok(Err(failure)) => Err(failure),
            Err(_late) => {
                self.disconnect().await;
                Err(self.unreachable("no answer in time"))
            }
        }
    }

    fn unreachable(&self, why: &str) -> Failure {
        let detail = format!("the gRPC server at {} cannot be reached: {why}", self.target.authority());
        Failure::new(Outcome::NotExecuted, Reason::Unavailable, detail)
    }
}
