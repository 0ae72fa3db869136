//! A small HTTP server with a connection limit and one request per connection.
//!
//! Timeouts limit how long a client may take to send the request head and to read the response, so a slow
//! client cannot hold a connection slot for long.

use std::{
    convert::Infallible,
    future::pending,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use http_body_util::Full;
use hyper::{
    Method, Request, Response,
    body::{Bytes, Incoming},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{Notify, mpsc},
    time::{Instant, sleep, timeout},
};

use crate::{limit::Limiter, supervisor::TaskGroup, time::rate_limit::RateLimit};

/// Timeout for the head of a request. After it, the connection is closed. Each connection serves one request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(5);
/// Time that a new connection waits for a slot before the connections without a request are closed.
const CROWDED_TIMEOUT: Duration = Duration::from_millis(100);
/// Timeout for the client to read the response. After it, the connection is closed.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Backoff after a failed `accept`, for example because the process is out of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// Minimum interval between warnings about failed `accept` calls.
const WARN_EVERY: Duration = Duration::from_secs(10);

/// The value of the `Allow` header for routes that accept only the methods of [`is_read`].
pub(crate) const READS: &str = "GET, HEAD";

/// The rows of a port in the supervision tree. The metrics port opens before its node exists.
#[derive(Clone, Debug, Default)]
pub(crate) struct PortTasks {
    listener: TaskGroup,
    connections: TaskGroup,
}

impl PortTasks {
    #[cfg(feature = "console")]
    pub(crate) fn add_to(&self, tree: &crate::supervisor::Tree, name: &str) {
        tree.adopt_group(&format!("listener/{name}"), &self.listener);
        tree.adopt_group(&format!("listener/{name}/connections"), &self.connections);
    }
}

/// Whether the method is GET or HEAD. HEAD is handled like GET, and hyper omits the response body.
pub(crate) fn is_read(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD)
}

/// Serves requests on the socket until cancelled. Connections beyond the limit wait, and evict those that
/// have sent no request, so that idle connections do not delay a health probe.
///
/// # Cancel safety
/// Cancelling drops the responses in flight.
pub(crate) async fn serve<F>(
    listener: &TcpListener,
    limiter: impl Fn() -> Limiter + Sync,
    tasks: &PortTasks,
    respond: impl Fn(Request<Incoming>) -> F + Sync,
) where
    F: Future<Output = Response<Full<Bytes>>> + Send,
{
    let crowded = Notify::new();
    let warnings = RateLimit::new(1, WARN_EVERY);
    let (sender, mut accepted) = mpsc::channel(1);
    let accepting = tasks.listener.supervise(|| async {
        while let Ok(permit) = sender.reserve().await {
            permit.send(accept(listener, &warnings).await);
        }
    });
    // The connections are outside the accept loop, so that they continue while it restarts.
    let serving = async {
        let mut connections = FuturesUnordered::new();
        loop {
            let stream = tokio::select! {
                biased;
                Some(stream) = accepted.recv() => stream,
                Some(_ended) = connections.next() => continue,
            };
            while connections.len() >= limiter().max() {
                if timeout(CROWDED_TIMEOUT, connections.next()).await.is_err() {
                    limiter().report();
                    crowded.notify_waiters();
                }
            }
            connections.push(tasks.connections.run(serve_connection(
                stream,
                &respond,
                RESPONSE_TIMEOUT,
                &crowded,
            )));
        }
    };
    tokio::select! {
        biased;
        () = accepting => {}
        () = serving => {}
    }
}

/// Waits for the next connection.
async fn accept(listener: &TcpListener, warnings: &RateLimit) -> TcpStream {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => return stream,
            Err(error) => {
                if warnings.pass(Instant::now()).is_some() {
                    tracing::warn!(target: "qmesh::runtime", %error, "cannot accept an HTTP connection");
                }
                sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

/// Serves one request, with a timeout for the client to read the response. Closes the connection if
/// `crowded` is notified before the request has arrived.
async fn serve_connection<F>(
    stream: TcpStream,
    respond: &impl Fn(Request<Incoming>) -> F,
    response_timeout: Duration,
    crowded: &Notify,
) where
    F: Future<Output = Response<Full<Bytes>>>,
{
    let (has_request, response_ready) = (AtomicBool::new(false), Notify::new());
    let respond = |request| async {
        has_request.store(true, Relaxed);
        let response = respond(request).await;
        response_ready.notify_one();
        Ok::<_, Infallible>(response)
    };
    let mut http = http1::Builder::new();
    let connection = http
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service_fn(respond));
    let read_timed_out = async {
        response_ready.notified().await;
        sleep(response_timeout).await;
    };
    let evicted = async {
        crowded.notified().await;
        if has_request.load(Relaxed) {
            pending::<()>().await;
        }
    };
    tokio::select! {
        biased;
        ended = connection => if let Err(error) = ended {
            tracing::debug!(target: "qmesh::runtime", %error, "an HTTP connection failed");
        },
        () = read_timed_out => {
            tracing::debug!(target: "qmesh::runtime", "an HTTP client did not read its response");
        }
        () = evicted => tracing::debug!(target: "qmesh::runtime", "an idle HTTP connection was evicted"),
    }
}

#[cfg(test)]
mod tests {
    use std::future::{Ready, ready};

    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        time::{Instant, timeout},
    };

    use super::*;

    /// The response size, which is more than the buffers of both sockets can hold.
    const RESPONSE_BYTES: usize = 64 << 20;
    const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nhost: a\r\n\r\n";
    const TEST_TIMEOUT: Duration = Duration::from_secs(20);

    fn respond(_request: Request<Incoming>) -> Ready<Response<Full<Bytes>>> {
        ready(Response::new(Full::new(Bytes::from(vec![b'.'; RESPONSE_BYTES]))))
    }

    /// Both ends of a connection.
    async fn connection() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let peer = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (accept(&listener, &RateLimit::new(1, WARN_EVERY)).await, peer)
    }

    #[tokio::test]
    async fn a_client_that_does_not_read_its_response_is_disconnected() {
        let (stream, mut peer) = connection().await;
        peer.write_all(&REQUEST.repeat(100)).await.unwrap();
        let read_timeout = Duration::from_millis(200);
        let started = Instant::now();
        timeout(TEST_TIMEOUT, serve_connection(stream, &respond, read_timeout, &Notify::new()))
            .await
            .expect("the server closes the connection");
        assert!(started.elapsed() >= read_timeout, "the client gets the full timeout");
    }

    #[tokio::test]
    async fn a_client_that_reads_receives_one_complete_response() {
        let (stream, mut peer) = connection().await;
        peer.write_all(REQUEST).await.unwrap();
        let (mut received, crowded) = (Vec::new(), Notify::new());
        let both = async {
            tokio::join!(
                serve_connection(stream, &respond, TEST_TIMEOUT, &crowded),
                peer.read_to_end(&mut received)
            )
        };
        timeout(TEST_TIMEOUT, both).await.expect("the connection closes after the response").1.unwrap();
        let head = String::from_utf8_lossy(&received[..received.len() - RESPONSE_BYTES]);
        assert!(head.starts_with("HTTP/1.1 200") && head.contains("connection: close\r\n"), "{head}");
    }
}
