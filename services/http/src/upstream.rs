//! Sends requests to a server over pooled connections.

use std::{sync::Arc, time::Duration};

use futures_util::FutureExt as _;
use http::{
    HeaderValue, Request, Response, StatusCode, Uri, Version,
    header::{CONTENT_LENGTH, EXPECT, HOST, TRANSFER_ENCODING, UPGRADE},
    uri::{Authority, Scheme},
};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use hyper_util::{
    client::legacy::{Client, Error},
    rt::{TokioIo, TokioTimer},
};
use parking_lot::Mutex;
use qmesh::{Failure, Outcome, Reason, server::TaskGroup};
use tokio::{sync::Notify, time::timeout};
use tower::{service_fn, util::BoxCloneSyncService};

use crate::{
    body::{Body, cause},
    dialer::Dialer,
    executor::InGroup,
    headers::{self, HEAD_BYTES_MAX, HEADERS_MAX},
    socket::Socket,
    url::{ServerUrl, Transport},
    wire::{Interim, is_interim},
};

/// Idle time after which a connection is closed. Servers close theirs after 2 s or more, and a request that
/// crosses such a close has an unknown outcome.
const POOL_IDLE_MAX: Duration = Duration::from_millis(900);
/// Time to wait for status 100 before a body is sent anyway.
const CONTINUE_WAIT_MAX: Duration = Duration::from_secs(1);
/// Maximum interim responses that are passed on per request.
const INTERIM_MAX: usize = 4;
/// The size of a connection's buffers, and the receive window of an HTTP/2 stream.
const BUFFER_BYTES: u32 = 256 << 10;
/// The receive window of an HTTP/2 connection. It is so large that stalled streams never block the others.
const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;
/// Open requests per HTTP/2 connection: the least that RFC 9113 advises servers to allow. hyper would queue those
/// beyond the server's limit, even behind endless streams.
const REQUESTS_PER_CONNECTION: usize = 100;

type Pool = Client<BoxCloneSyncService<Uri, TokioIo<Socket>, std::io::Error>, Body>;

/// The connections to one server.
pub(crate) struct Upstream {
    pub(crate) dialer: Dialer,
    /// The connections, and the helper tasks of their pools.
    pub(crate) tasks: TaskGroup,
    http1: Arc<Pool>,
    /// Each has one connection per host name. An open request holds a reference.
    http2: Mutex<Vec<Arc<Pool>>>,
    new_http2: Box<dyn Fn() -> Pool + Send + Sync>,
}

/// The interim responses to one request.
#[derive(Default)]
struct Hints {
    may_continue: Notify,
    interim: Mutex<Interim>,
}

impl Upstream {
    pub(crate) fn new(dialer: Dialer, tasks: TaskGroup) -> Self {
        let shared = Arc::new(dialer.clone());
        let connector = BoxCloneSyncService::new(service_fn(move |_any_host| {
            let dialer = Arc::clone(&shared);
            async move { dialer.connect().await.map(Socket).map(TokioIo::new) }
        }));
        let mut builder = Client::builder(InGroup(tasks.clone()));
        builder
            .timer(TokioTimer::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(POOL_IDLE_MAX)
            .http1_title_case_headers(true)
            .http1_allow_obsolete_multiline_headers_in_responses(true)
            .http1_max_headers(HEADERS_MAX)
            .http1_max_buf_size(BUFFER_BYTES as usize)
            .http2_max_header_list_size(BUFFER_BYTES)
            .http2_initial_stream_window_size(BUFFER_BYTES)
            .http2_initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        let http1 = Arc::new(builder.build(connector.clone()));
        builder.http2_only(true);
        let new_http2 = Box::new(move || builder.build(connector.clone()));
        Self { dialer, tasks, http1, http2: Mutex::default(), new_http2 }
    }

    fn http2_with_room(&self) -> Arc<Pool> {
        let mut pools = self.http2.lock();
        if let Some(pool) = pools.iter().find(|pool| Arc::strong_count(pool) <= REQUESTS_PER_CONNECTION) {
            return Arc::clone(pool);
        }
        let pool = Arc::new((self.new_http2)());
        pools.push(Arc::clone(&pool));
        pool
    }

    /// Sends a request whose URI is a path. It is *not executed* if no connection could be opened.
    pub(crate) async fn send(&self, mut request: Request<Body>) -> Result<Response<Body>, Failure> {
        let url = &self.dialer.url;
        let (mut authority, hints) = (url.authority.clone(), Arc::<Hints>::default());
        let pool = if url.is_http2 && !request.headers().contains_key(UPGRADE) {
            let host =
                request.headers_mut().remove(HOST).and_then(|it| Authority::try_from(it.as_bytes()).ok());
            authority = host.unwrap_or(authority);
            request.headers_mut().remove(EXPECT);
            *request.version_mut() = Version::HTTP_2;
            self.http2_with_room()
        } else {
            prepare_http1(&mut request, &hints);
            Arc::clone(&self.http1)
        };
        let mut uri = std::mem::take(request.uri_mut()).into_parts();
        let scheme = if url.transport == Transport::Tls { Scheme::HTTPS } else { Scheme::HTTP };
        (uri.scheme, uri.authority) = (Some(scheme), Some(authority));
        *request.uri_mut() = Uri::from_parts(uri).expect("the URI has all its parts");
        let mut response = pool.request(request).await.map_err(|error| failure(&error, url))?;
        let interim = std::mem::take(&mut *hints.interim.lock());
        if !interim.0.is_empty() {
            response.extensions_mut().insert(interim);
        }
        let version = response.version();
        // The request counts for as long as its response's body exists.
        let holding = move |error: hyper::Error| {
            let _pool = &pool;
            error
        };
        Ok(response.map(|body| Body::received(body.map_err(holding), version, Reason::ConnectionLost)))
    }
}

fn prepare_http1(request: &mut Request<Body>, hints: &Arc<Hints>) {
    let seen = Arc::clone(hints);
    hyper::ext::on_informational(request, move |response| {
        let (status, interim) = (response.status(), &mut seen.interim.lock().0);
        if status == StatusCode::CONTINUE {
            seen.may_continue.notify_one();
        } else if is_interim(status)
            && interim.len() < INTERIM_MAX
            && headers::size(response.headers()) <= HEAD_BYTES_MAX
        {
            let mut headers = response.headers().clone();
            headers::keep_end_to_end(&mut headers, false);
            interim.push((status, headers));
        }
    });
    // Without this header, hyper would drop the body of a GET.
    if !request.body().is_end_stream() && !request.headers().contains_key(CONTENT_LENGTH) {
        request.headers_mut().insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    }
    // The client gets its own 100 when the body is first read.
    if request.body().is_streamed() && headers::has_token(request.headers(), EXPECT, "100-continue") {
        let (body, hints) = (std::mem::take(request.body_mut()), Arc::clone(hints));
        let permitted = async move {
            let _ignored_by_server = timeout(CONTINUE_WAIT_MAX, hints.may_continue.notified()).await;
            body.frames()
        };
        *request.body_mut() = Body::of(permitted.flatten_stream());
    }
}

/// h2 reports a graceful `GOAWAY` only to the streams after the last one that the server has taken.
fn is_unprocessed(error: &h2::Error) -> bool {
    let reason = if error.is_go_away() { h2::Reason::NO_ERROR } else { h2::Reason::REFUSED_STREAM };
    error.is_remote() && error.reason() == Some(reason)
}

fn failure(error: &Error, url: &ServerUrl) -> Failure {
    let (why, protocol) = (cause(error), if url.is_http2 { "HTTP/2 (h2c:// or h2://)" } else { "HTTP/1.1" });
    if error.is_connect() {
        Failure::new(
            Outcome::NotExecuted,
            Reason::Unavailable,
            format!("cannot connect to the HTTP server: {why}"),
        )
    } else if why.downcast_ref().is_some_and(is_unprocessed) {
        Failure::new(
            Outcome::NotExecuted,
            Reason::Unavailable,
            format!("the HTTP server declined the request: {why}"),
        )
    } else if let Some(upload) = why.downcast_ref::<Failure>() {
        Failure::new(Outcome::Unknown, upload.reason(), upload.detail())
    } else {
        Failure::new(
            Outcome::Unknown,
            Reason::ConnectionLost,
            format!("the server sent no response in {protocol}: {why}"),
        )
    }
}
