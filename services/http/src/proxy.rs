//! Serves the connections of local programs, and forwards their requests to HTTP services.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    future::pending,
    io,
    net::{IpAddr, SocketAddr},
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{StreamExt as _, future::BoxFuture};
use http::{HeaderName, Method, Request, Response, Version, header::CONTENT_LENGTH};
use http_body::SizeHint;
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    server::conn::auto::Builder,
};
use parking_lot::Mutex;
use qmesh::{
    Failure, NodeRef, Reason,
    limit::{Limit, Slots},
    outside::{DrainHold, io_task},
};
use qmesh_ingress::{
    Descriptors, Linger, accept,
    admission::{Gate, OpenRequest, Ticket},
    budget::Budget,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
    time::sleep,
};
use tokio_util::sync::CancellationToken;

use crate::{
    access_log::{AccessEntry, AccessLog},
    body::{Body, NextFrame},
    client::Client,
    connection::{Connection, Target},
    dialer::Duplex,
    executor::InGroup,
    grpc::is_grpc,
    headers::HEADERS_MAX,
    http1::Reset,
    other_hosts::OtherHosts,
    problem::{grpc_problem, not_sent, problem},
    sites::{self, Sites},
};

/// The connections of a port for which the limit on open files is checked.
const EXPECTED_CONNECTIONS: usize = 1024;
/// Memory reserved for each connection. The memory budget thus limits their number.
const CONNECTION_BYTES: usize = 24 << 10;
/// The size of a connection's buffers, and the receive window of an HTTP/2 stream.
const BUFFER_BYTES: u32 = 128 << 10;
/// The largest receive window that HTTP/2 allows.
const WINDOW_BYTES_MAX: u32 = i32::MAX.unsigned_abs();
/// Time in which a connection must send the head of its first request.
const FIRST_HEAD_MAX: Duration = Duration::from_secs(60);
/// Time after which an idle connection is closed; in HTTP/2, up to twice that. Common clients close theirs earlier.
const KEEP_ALIVE: Duration = Duration::from_mins(10);
/// Maximum time for which the rest of a rejected request is read, so that its client gets the response.
const LINGER_MAX: Duration = Duration::from_secs(30);
/// Maximum host names whose clients are kept. Beyond it, all are dropped, and created again on demand.
const CLIENTS_MAX: usize = 1024;

/// Forwards HTTP/1.1 and h2c requests of local programs to HTTP services. Cheap to clone.
///
/// Any client that reaches it calls with the node's identity. Web pages of other sites are refused.
#[derive(Clone, Debug)]
pub struct Proxy {
    node: NodeRef,
    /// `None` if each request names its service.
    client: Option<Client>,
    by_host: Arc<Mutex<BTreeMap<String, Client>>>,
    sites: Arc<Sites>,
    gate: Arc<Gate>,
    other_hosts: Option<Arc<OtherHosts>>,
    log: Arc<AccessLog>,
    /// These two describe the connection that this clone serves.
    is_default_port: bool,
    peer: Option<IpAddr>,
    closing: CancellationToken,
}

/// What the requests of a connection have shown.
#[derive(Default)]
struct Activity {
    /// Whether a request has arrived since the last check.
    was_used: AtomicBool,
    is_http2: AtomicBool,
}

/// The body of a response, which keeps its request open.
struct OpenBody {
    body: Body,
    request: OpenRequest,
    entry: Option<AccessEntry>,
}

impl Proxy {
    /// Creates a proxy for `http_proxy`: `http://orders.mesh/` is the service `orders`. Other hosts are refused.
    pub fn new(node: impl Into<NodeRef>) -> Self {
        let (by_host, sites, closing) = Default::default();
        let node = node.into();
        // Idle connections give way before they have used up their account, which is two thirds of the budget.
        let fitting = Budget::of(&node).limit() / 8 * 5 / CONNECTION_BYTES;
        let default = Limit::ForwardConnections.default_max().min(fitting);
        let connections = node.limiter(Limit::ForwardConnections).with_default(default);
        let gate = Gate::new(&node, Slots::new(connections), node.limiter(Limit::ForwardRequests));
        let (log, (client, other_hosts, peer)) = (AccessLog::of(&node), Default::default());
        Self { node, gate, client, by_host, sites, other_hosts, log, is_default_port: false, peer, closing }
    }

    /// Returns a proxy that sends every request to `service`. It [closes](Self::close) with this one.
    #[must_use]
    pub fn to(&self, service: &str) -> Self {
        let proxy = Self { client: Some(self.client_of(service)), ..self.clone() };
        // A name with a dot may be someone's domain.
        if service.contains('.') { proxy } else { proxy.allow_host(service) }
    }

    /// Trusts a name in `Host` and `Origin`, besides loopback and `.mesh`. `*` trusts all.
    #[must_use]
    pub fn allow_host(mut self, name: impl Into<String>) -> Self {
        Arc::make_mut(&mut self.sites).0.push(name.into());
        self
    }

    /// Lets clients on loopback reach hosts outside `.mesh` through the proxy, which connects to them directly.
    #[must_use]
    pub fn pass_through(self) -> Self {
        Self { other_hosts: Some(Arc::new(OtherHosts::new(self.node.clone()))), ..self }
    }

    /// Opens a port until the proxy is closed or its node drains, and returns its address.
    ///
    /// # Errors
    /// The address is not on loopback, or cannot be bound.
    pub async fn listen(&self, address: SocketAddr) -> io::Result<SocketAddr> {
        if !address.ip().to_canonical().is_loopback() {
            let why = "it has no TLS and acts as its node, so it needs a loopback address; other hosts can use a gateway";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
        }
        self.spawn_port(TcpListener::bind(address).await?)
    }

    /// Not part of `listen`, because each program that awaits an `async fn` compiles the futures that it spawns.
    fn spawn_port(&self, listener: TcpListener) -> io::Result<SocketAddr> {
        let address = listener.local_addr()?;
        let proxy = self.clone();
        let drain = self.node.hold_drain();
        self.node.spawn(async move {
            let _descriptors = Descriptors::expect(&proxy.node, EXPECTED_CONNECTIONS);
            let connections = accept::tcp(listener).map(|(stream, _remote)| proxy.serve_tcp(stream));
            accept::supervise(
                &proxy.node,
                &format!("proxy+http://{address}"),
                connections,
                usize::MAX,
                proxy.closed(&drain),
            )
            .await;
        });
        Ok(address)
    }

    /// Serves a TCP connection that another listener has accepted, until it ends or is upgraded.
    pub fn serve_tcp(&self, stream: TcpStream) -> BoxFuture<'static, ()> {
        self.serve_tcp_after(Bytes::new(), stream)
    }

    /// Like [`serve_tcp`](Self::serve_tcp), if the listener has already `received` the start of the first request.
    pub fn serve_tcp_after(&self, received: Bytes, stream: TcpStream) -> BoxFuture<'static, ()> {
        // Socket options fail only if the connection is already gone.
        let _gone = stream.set_nodelay(true);
        let is_default_port = stream.local_addr().is_ok_and(|local| local.port() == 80);
        let reset = Reset::By(|stream: &TcpStream| drop(stream.set_zero_linger()));
        let peer = stream.peer_addr().ok().map(|peer| peer.ip().to_canonical());
        let serving = Self { is_default_port, peer, ..self.clone() }.run(received, stream, reset);
        // As an I/O task, a request reaches the session without waking another thread.
        Box::pin(async move { io_task(serving).await })
    }

    /// Like [`serve_tcp`](Self::serve_tcp), for any stream. That has no reset to report a cut body with, so an
    /// HTTP/1.0 client gets a response without a length only if it ends within 1 MiB and 10 s, and otherwise status 502.
    pub fn serve(
        &self,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    ) -> BoxFuture<'static, ()> {
        // One type of stream keeps the code of the server from being compiled for each.
        self.serve_inner(Box::new(stream), Reset::Impossible)
    }

    fn serve_inner(&self, stream: Box<dyn Duplex>, reset: Reset<Box<dyn Duplex>>) -> BoxFuture<'static, ()> {
        Box::pin(self.clone().run(Bytes::new(), stream, reset))
    }

    /// Closes the ports and the idle connections. The others close after their responses.
    pub fn close(&self) {
        self.closing.cancel();
    }

    async fn closed(&self, drain: &DrainHold) {
        self.closing.run_until_cancelled(drain.begun()).await;
        self.close();
    }

    async fn run<S: Duplex>(self, early: Bytes, stream: S, reset: Reset<S>) {
        let account = Budget::of(&self.node).account("http proxy").lasting();
        // The budget counts a rejection, and `qmesh doctor` reports it.
        let Ok(memory) = account.reserve(CONNECTION_BYTES) else {
            return;
        };
        let ((mut connection, mut stream), drain) =
            (Connection::with_reset(stream, reset), self.node.hold_drain());
        (stream.early, connection.peer) = (early, self.peer);
        stream.account = Some(Budget::of(&self.node).account("http readers"));
        let ticket = self.gate.enter();
        let hurry = self.closing.child_token();
        let stream = Linger::new(stream, LINGER_MAX, hurry.clone(), memory).holding(Arc::clone(&ticket));
        let stream = TokioIo::new(ticket.announce_on(stream, account));
        let (shared, activity) = (Arc::new((self.clone(), connection)), Arc::<Activity>::default());
        let seen = Arc::clone(&activity);
        let for_requests = Arc::clone(&ticket);
        let service = service_fn(move |mut request: Request<Incoming>| {
            seen.was_used.store(true, Relaxed);
            let is_http2 = request.version() == Version::HTTP_2;
            seen.is_http2.store(is_http2, Relaxed);
            let shared = Arc::clone(&shared);
            let ticket = Arc::clone(&for_requests);
            let mut open = ticket.begin_request(
                is_http2,
                request.method().as_str(),
                request.headers().keys().map(HeaderName::as_str),
            );
            let entry = shared.0.log.begin(&shared.0.node, &request, shared.0.peer);
            if let Some(entry) = &entry {
                request.extensions_mut().insert(entry.clone());
            }
            let render = if is_grpc(request.headers()) { grpc_problem } else { problem };
            async move {
                let response = open.responding(pin!(shared.0.respond(&shared.1, &ticket, request))).await;
                let response = response.unwrap_or_else(|failure| render(&failure));
                entry.iter().for_each(|entry| entry.set_response(response.status(), response.headers()));
                open.begin_body(response.headers().contains_key(CONTENT_LENGTH));
                Ok::<_, Infallible>(response.map(|body| OpenBody { body, request: open, entry }))
            }
        });
        let builder = builder(&self.node, &self.gate);
        let mut serving = pin!(builder.serve_connection_with_upgrades(stream, service));
        tokio::select! {
            biased;
            ended = &mut serving => return log(ended),
            () = self.closed(&drain) => {}
            () = ticket.evicted() => {
                if !ticket.was_used() {
                    return;
                }
                hurry.cancel();
            }
            was_used = activity.idle() => if !was_used {
                return;
            },
        }
        serving.as_mut().graceful_shutdown();
        log(serving.await);
    }

    async fn respond(
        &self,
        connection: &Connection,
        ticket: &Ticket,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, Failure> {
        if !ticket.has_room() {
            Box::pin(ticket.admit()).await?;
        }
        if let Some(hosts) = self.other_hosts.as_deref().filter(|_| self.is_for_other_host(&request)) {
            connection.check(&request)?;
            return match *request.method() {
                Method::CONNECT => Box::pin(hosts.tunnel(request)).await,
                _ => Box::pin(connection.forward_to(Target::OtherHost(hosts), request, pending())).await,
            };
        }
        let client = match &self.client {
            Some(client) => client.clone(),
            None if request.method() == Method::CONNECT => return self.connect(connection, request),
            None => self.client_of(service_name(&request)?),
        };
        connection.check(&request)?;
        self.sites.check(&request, self.is_default_port)?;
        connection.forward(&client, request, pending()).await
    }

    /// Only a client that uses the port as its proxy names the host in an HTTP/1 target. A web page cannot.
    fn is_for_other_host<B>(&self, request: &Request<B>) -> bool {
        self.client.is_none()
            && self.peer.is_some_and(|peer| peer.is_loopback())
            && request.version() < Version::HTTP_2
            && request.uri().authority().is_some()
            && service_name(request).is_err()
    }

    /// Serves HTTP within a `CONNECT`, by which browsers open WebSockets, and some clients everything.
    fn connect(&self, outer: &Connection, request: Request<Incoming>) -> Result<Response<Body>, Failure> {
        let proxy = self.to(service_name(&request)?);
        if request.uri().port_u16() == Some(443) {
            return Err(not_sent(
                Reason::BadArguments,
                "the mesh adds TLS itself: write http://, not https://",
            ));
        }
        let reset = outer.inner_reset(request.version());
        self.node.spawn_named("http/upgrades", async move {
            // The upgrade fails only if the client has disconnected.
            if let Ok(stream) = hyper::upgrade::on(request).await {
                proxy.serve_inner(Box::new(TokioIo::new(stream)), reset).await;
            }
        });
        Ok(Response::default())
    }

    /// Returns the client of the service with this name. Host names ignore case, so the directory has the spelling.
    fn client_of(&self, name: &str) -> Client {
        let mut clients = self.by_host.lock();
        if let Some(client) = clients.get(name) {
            return client.clone();
        }
        let snapshot = self.node.directory().snapshot();
        let spellings = snapshot.service_names().filter(|known| known.eq_ignore_ascii_case(name));
        let Some(service) = spellings.max_by_key(|known| *known == name) else {
            return Client::new(&self.node, name);
        };
        if clients.len() >= CLIENTS_MAX {
            clients.clear();
        }
        clients.entry(name.to_owned()).or_insert_with(|| Client::new(&self.node, service)).clone()
    }
}

// === impl OpenBody ===

impl http_body::Body for OpenBody {
    type Data = Bytes;
    type Error = Failure;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<NextFrame>> {
        let polled = self.body.poll_next(cx);
        match &polled {
            Poll::Pending => self.request.note_pending(cx),
            Poll::Ready(Some(Ok(frame))) => {
                self.request.note_data(frame.data_ref().map_or(0, Bytes::len));
                self.entry.iter().for_each(|entry| entry.add_frame(frame));
            }
            Poll::Ready(_) => {}
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

// === impl Activity ===

impl Activity {
    /// Resolves when the connection is to close, with whether it has had a request. hyper has a timeout only for
    /// the heads of HTTP/1, and only once it knows the version.
    async fn idle(&self) -> bool {
        sleep(FIRST_HEAD_MAX).await;
        if !self.was_used.load(Relaxed) {
            return false;
        }
        while self.was_used.swap(false, Relaxed) || !self.is_http2.load(Relaxed) {
            sleep(KEEP_ALIVE).await;
        }
        true
    }
}

fn service_name<B>(request: &Request<B>) -> Result<&str, Failure> {
    let (host, _) = sites::split(sites::authority(request));
    let name =
        host.rsplit_once('.').filter(|(_, last)| last.eq_ignore_ascii_case("mesh")).map(|(name, _)| name);
    name.ok_or_else(|| {
        not_sent(
            Reason::Refused,
            format!(
                "this proxy serves only http://NAME.mesh; add `{host}` to no_proxy, or use --pass-through"
            ),
        )
    })
}

fn builder(node: &NodeRef, gate: &Gate) -> Builder<InGroup> {
    let mut builder = Builder::new(InGroup(node.task_group("http/streams")));
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(KEEP_ALIVE)
        .title_case_headers(true)
        .max_headers(HEADERS_MAX)
        .max_buf_size(BUFFER_BYTES as usize);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE)
        .max_concurrent_streams(gate.fixed_http2_streams())
        .max_header_list_size(BUFFER_BYTES)
        .max_send_buf_size(BUFFER_BYTES as usize)
        .initial_stream_window_size(BUFFER_BYTES)
        .initial_connection_window_size(
            BUFFER_BYTES.saturating_mul(gate.http2_streams()).min(WINDOW_BYTES_MAX),
        );
    builder
}

fn log(ended: Result<(), tower::BoxError>) {
    if let Err(error) = ended {
        tracing::debug!(target: "qmesh::http", %error, "a connection has failed");
    }
}
