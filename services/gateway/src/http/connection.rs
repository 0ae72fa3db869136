//! Serves one connection: TLS or plaintext, then HTTP/1.1 or HTTP/2.

mod memory;
mod requests;
mod stall;

use std::{
    convert::Infallible,
    future::poll_fn,
    net::SocketAddr,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::{FutureExt as _, future::FusedFuture as _};
use http::{HeaderName, HeaderValue, Request, Response, Version, header::CONNECTION};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    server::conn::auto::Builder,
};
use qmesh::outside::{
    accept_https,
    wrong_port::{Expected, Guard},
};
use qmesh_ingress::{
    Linger,
    admission::Ticket,
    budget::{Account, Exhausted, Reservation},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    time::{Instant, sleep, timeout, timeout_at},
};

use self::{
    memory::Charged,
    requests::{Requests, Spawner},
    stall::StallLimit,
};
use crate::{
    dispatch::{
        access::{CERTIFIED_AGE_MAX, PING_EVERY, Peer},
        memory::CONNECTION_BYTES,
        shared::Shared,
        status::Status,
    },
    http::{body::BoxError, certificate::Certificate, router::Router},
    protocols::proxy::Downstream,
};

/// Maximum size of a request head. A larger one gets status 431.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// Time that a connection without requests gets to close gracefully. The connection is dropped after at most
/// twice this time.
const GRACEFUL_CLOSE_MAX: Duration = Duration::from_secs(2);
/// The age from which a connection can be evicted. One that ends earlier saves the timers for that.
const YOUNG_FOR: Duration = Duration::from_millis(50);
/// Maximum lifetime of a connection that does not fit into the memory budget, and maximum time for the
/// handshake of one without a place.
const SPARE_TIME_MAX: Duration = Duration::from_secs(2);

/// What a connection holds of the gateway's limits.
struct Admission {
    ticket: Arc<Ticket>,
    /// The account of the peer's address.
    account: Account,
    /// Set if the connection does not fit into that account. It then serves only health checks.
    shortage: Option<Exhausted>,
}

/// State shared by the requests of a connection.
struct ConnectionState {
    router: Arc<Router>,
    peer: Arc<Peer>,
    downstream: Option<Downstream>,
    admission: Admission,
    /// Whether a request has arrived since the last idle check.
    was_used: AtomicBool,
    is_http1: AtomicBool,
}

/// Serves a connection until it ends.
pub(crate) async fn serve(
    router: Arc<Router>,
    certificate: Arc<Certificate>,
    stream: TcpStream,
    remote: SocketAddr,
) {
    let counters = &router.shared.counters;
    let _counted = counters.connections.reserve(1, usize::MAX);
    if let Err(error) = admit_and_serve(&router, &certificate, stream, remote).await {
        counters.count_broken_connection();
        tracing::debug!(target: "qmesh::gateway", %remote, %error, "a connection has failed");
    }
}

async fn admit_and_serve(
    router: &Arc<Router>,
    certificate: &Certificate,
    stream: TcpStream,
    remote: SocketAddr,
) -> Result<(), BoxError> {
    let memory = &router.shared.memory;
    let account = memory.budget.address(remote.ip());
    let (reservation, shortage) = match account.reserve(CONNECTION_BYTES) {
        Ok(reservation) => (reservation, None),
        Err(why) => (memory.spare.reserve(CONNECTION_BYTES)?, Some(why)),
    };
    let ticket = router.gate.enter();
    let admission = Admission { ticket: Arc::clone(&ticket), account, shortage };
    let serving = Box::pin(handshake_and_serve(router, certificate, stream, remote, admission, reservation));
    let served = if shortage.is_some() { timeout(SPARE_TIME_MAX, serving).await? } else { serving.await };
    ticket.leave_port();
    served
}

async fn handshake_and_serve(
    router: &Arc<Router>,
    certificate: &Certificate,
    stream: TcpStream,
    remote: SocketAddr,
    admission: Admission,
    reservation: Reservation,
) -> Result<(), BoxError> {
    let shared = &router.shared;
    let deadline = Instant::now() + shared.limits.handshake_time;
    let detected = match timeout(YOUNG_FOR, Peer::detect(&stream, remote)).await {
        Ok(detected) => detected,
        Err(_silent) => tokio::select! {
            biased;
            () = shared.draining() => return Ok(()),
            detected = timeout_at(deadline, Peer::detect(&stream, remote)) => detected?,
            () = admission.ticket.evicted() => return Ok(()),
        },
    };
    let Some(mut peer) = detected? else { return Ok(()) };
    if !peer.is_plaintext {
        let certificate = certificate.current();
        let is_admitted = admission.ticket.is_admitted();
        let deadline = if is_admitted { deadline } else { deadline.min(Instant::now() + SPARE_TIME_MAX) };
        let handshake =
            timeout_at(deadline, accept_https(stream, certificate.as_ref(), shared.node.credentials()));
        let Some(secured) = shared.drain_started.run_until_cancelled(handshake).await else { return Ok(()) };
        let secured = secured??;
        peer.certificate = secured.peer;
        // TLS needs no reset: a client notices a close without `close_notify`.
        let (downstream, stream) = router.proxy.accept(secured.stream, remote.ip(), |_| ());
        return Box::pin(serve_http(router, stream, peer, downstream, admission, reservation)).await;
    }
    let (downstream, stream) = router.proxy.accept(stream, remote.ip(), |it| drop(it.set_zero_linger()));
    Box::pin(serve_http(router, stream, peer, downstream, admission, reservation)).await
}

async fn serve_http(
    router: &Arc<Router>,
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    peer: Peer,
    downstream: Option<Downstream>,
    admission: Admission,
    reservation: Reservation,
) -> Result<(), BoxError> {
    let shared = &router.shared;
    let stale_at = age_max(shared, &peer).map(|age| Instant::now() + age);
    let next_idle_check = || {
        let usual = Instant::now() + shared.limits.idle_time.min(shared.limits.keep_alive());
        stale_at.map_or(usual, |stale_at| stale_at.min(usual))
    };
    let (router, peer) = (Arc::clone(router), Arc::new(peer));
    let (was_used, is_http1) = (false.into(), false.into());
    let state = Arc::new(ConnectionState { router, peer, downstream, admission, was_used, is_http1 });
    let service = service_fn({
        let state = Arc::clone(&state);
        move |request| Arc::clone(&state).respond(request)
    });
    let mut requests = Requests::default();
    let mut builder = builder(requests.spawner(), &state.router);
    // More than hyper's default of 100 costs each request an allocation, so only published services get it.
    if state.downstream.is_some() {
        builder.http1().max_headers(qmesh_http::HEADERS_MAX);
    }
    let stream = Guard::new(stream, Expected::Http, "HTTP, gRPC and GraphQL");
    let stream = StallLimit::new(stream, shared.limits.idle_time);
    let ticket = &state.admission.ticket;
    let hurry = shared.drain_started.child_token();
    let stream = Linger::new(stream, shared.limits.body_time, hurry.clone(), reservation);
    let stream = stream.holding(Arc::clone(ticket));
    let stream = TokioIo::new(ticket.announce_on(stream, state.admission.account.clone()));
    let mut evicted = pin!(ticket.evicted().fuse());
    let mut connection = pin!(builder.serve_connection_with_upgrades(stream, service));
    let mut draining = pin!(hurry.cancelled());
    let mut idle_check = pin!(sleep(YOUNG_FOR));
    let mut is_young = true;
    let (mut is_closing, mut last_used_at) = (false, None);
    loop {
        let driven = poll_fn(|cx| {
            requests.drive(cx);
            let polled = connection.as_mut().poll(cx);
            requests.start_next(cx);
            polled
        });
        let must_close = tokio::select! {
            biased;
            ended = driven => return ended.or_else(|error| {
                if is_closing || is_idle_timeout(&error) { Ok(()) } else { Err(error) }
            }),
            () = &mut draining, if !is_closing => true,
            () = &mut evicted, if !is_young => {
                // HTTP/2 may still hold responses for a slow reader, so leave its end to the idle checks.
                if state.is_http1.load(Relaxed) || !ticket.is_admitted() || !ticket.was_used() {
                    hurry.cancel();
                } else if !is_closing {
                    connection.as_mut().graceful_shutdown();
                }
                false
            }
            () = &mut idle_check => {
                if std::mem::take(&mut is_young) && !is_closing {
                    idle_check.as_mut().reset(next_idle_check());
                    continue;
                }
                let is_idle = !state.was_used.swap(false, Relaxed) && requests.are_done();
                // An HTTP/1 connection may still be sending a response. hyper closes it after that response,
                // and also enforces its keep-alive time.
                let is_http1 = state.is_http1.load(Relaxed);
                if is_idle && is_closing && !is_http1 {
                    return Ok(());
                }
                last_used_at = if is_idle { last_used_at } else { Some(Instant::now()) };
                let is_kept =
                    last_used_at.is_some_and(|at| is_http1 || at.elapsed() < shared.limits.keep_alive());
                let is_stale = stale_at.is_some_and(|stale_at| stale_at <= Instant::now())
                    // The timer does not see a suspend, during which a certificate may expire.
                    || age_max(shared, &state.peer) == Some(Duration::ZERO);
                is_stale || (is_idle && (!is_kept || evicted.is_terminated() || is_crowded(shared)))
            }
        };
        if must_close && !std::mem::replace(&mut is_closing, true) {
            connection.as_mut().graceful_shutdown();
        }
        // If requests are still running, mark the connection as used, so that the next idle check does not
        // close it while their responses may still be in the HTTP/2 buffers.
        state.was_used.fetch_or(!requests.are_done(), Relaxed);
        idle_check.as_mut().reset(if is_closing {
            Instant::now() + GRACEFUL_CLOSE_MAX
        } else {
            next_idle_check()
        });
    }
}

/// The age after which a connection accepts no further requests.
fn age_max(shared: &Shared, peer: &Peer) -> Option<Duration> {
    // A probe needs the connection only briefly.
    if peer.is_exposed() {
        return Some(shared.limits.handshake_time);
    }
    // Make a client with a certificate reconnect, so that it presents its renewed certificate.
    let until = peer.certificate.as_ref()?.valid_until();
    let remaining = until.map(|until| until.duration_since(shared.node.now()).unwrap_or_default());
    Some(remaining.unwrap_or(CERTIFIED_AGE_MAX).min(CERTIFIED_AGE_MAX))
}

/// Whether so few connection slots are free that idle connections must release theirs.
fn is_crowded(shared: &Shared) -> bool {
    let max = shared.connection_limiter(CONNECTION_BYTES).max();
    shared.counters.connections.current() >= max - max / 10
}

/// Whether hyper closed the connection because the peer was idle.
fn is_idle_timeout(error: &BoxError) -> bool {
    error.downcast_ref().is_some_and(hyper::Error::is_timeout)
}

fn builder(spawner: Spawner, router: &Router) -> Builder<Spawner> {
    let mut builder = Builder::new(spawner);
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(router.shared.limits.keep_alive())
        .max_buf_size(HEAD_BYTES_MAX);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_EVERY)
        .max_concurrent_streams(router.gate.fixed_http2_streams())
        .max_header_list_size(u32::try_from(HEAD_BYTES_MAX).unwrap_or(u32::MAX));
    builder
}

impl ConnectionState {
    async fn respond(self: Arc<Self>, request: Request<Incoming>) -> Result<Response<Charged>, Infallible> {
        let Admission { ticket, account, shortage } = &self.admission;
        let is_http2 = request.version() >= Version::HTTP_2;
        self.was_used.store(true, Relaxed);
        self.is_http1.store(!is_http2, Relaxed);
        let mut open = ticket.begin_request(
            is_http2,
            request.method().as_str(),
            request.headers().keys().map(HeaderName::as_str),
        );
        let reserved = self.reserve(&request);
        let refusal = match &reserved {
            Err(why) => Some(Status::from(*why)),
            Ok(_) if ticket.has_room() || self.router.is_health_check(&request) => None,
            Ok(_) => Box::pin(ticket.admit()).await.err().map(|why| Status::overloaded(why.detail())),
        };
        // A connection without a place or without memory is of no further use.
        let must_close = !is_http2 && (shortage.is_some() || (reserved.is_ok() && refusal.is_some()));
        let response = match refusal {
            None => self.router.route(&self.peer, self.downstream.as_ref(), request),
            Some(status) => Router::shed(status, request).boxed(),
        };
        let mut response = open.responding(response).await;
        if must_close {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        Ok(memory::charge(response, account, open))
    }

    /// Reserves a request's memory.
    fn reserve(&self, request: &Request<Incoming>) -> Result<Reservation, Exhausted> {
        let bytes = memory::request_bytes(request);
        match self.admission.shortage.map_or_else(|| self.admission.account.reserve(bytes), Err) {
            Err(_) if self.router.is_health_check(request) => self.router.shared.memory.spare.reserve(bytes),
            reserved => reserved,
        }
    }
}

#[cfg(test)]
mod tests;
