//! A mesh with a gateway, and a small HTTP client.

use std::{net::SocketAddr, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, Request, Response, StatusCode, header::HOST};
use http_body_util::{BodyExt as _, Full};
use hyper::{
    body::Incoming,
    client::conn::{http1, http2},
    rt::Executor as _,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use qmesh::{Authority, Config, Identity, MemoryNetwork, Node, NodeBuilder};
use qmesh_gateway::{Callers, Gateway, Port};
use qmesh_test_support::wait;
use serde_json::Value;
use tokio::{net::TcpStream, time::timeout};

use crate::{basket::Basket, contract::CartServer};

/// Timeout for each step. It is long, because the machine may be busy.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// Two nodes: `front` has the gateway, and `back` the services.
pub(crate) struct Fixture {
    pub(crate) front: Node,
    pub(crate) back: Node,
    pub(crate) port: Port,
    pub(crate) authority: Authority,
    pub(crate) identity: Identity,
    pub(crate) network: MemoryNetwork,
}

/// A fully read HTTP response.
#[derive(Debug)]
pub(crate) struct FullResponse {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
    pub(crate) trailers: HeaderMap,
}

/// A gateway at which `client/anonymous` may call everything.
pub(crate) fn open_gateway() -> Gateway {
    Gateway::new(Callers::new()).trust_loopback()
}

/// Adds the `shop.Cart` of the example to a node.
pub(crate) fn with_cart(node: NodeBuilder) -> NodeBuilder {
    node.serve(CartServer::new(Basket::default))
}

/// Waits until a condition holds.
pub(crate) async fn eventually(what: &str, holds: impl AsyncFn() -> bool) {
    wait::eventually(STEP_TIMEOUT, what, holds).await;
}

impl Fixture {
    /// The `shop.Cart` of the example behind an [`open_gateway`].
    pub(crate) async fn cart() -> Self {
        Self::start(open_gateway(), with_cart).await
    }

    /// Returns when the gateway knows the services that `serve` adds to the node `back`.
    pub(crate) async fn start(gateway: Gateway, serve: impl FnOnce(NodeBuilder) -> NodeBuilder) -> Self {
        Self::start_with(gateway, |front| front, serve).await
    }

    /// Like [`start`](Self::start), but `front` also configures the gateway's node.
    pub(crate) async fn start_with(
        gateway: Gateway,
        front: impl FnOnce(NodeBuilder) -> NodeBuilder,
        serve: impl FnOnce(NodeBuilder) -> NodeBuilder,
    ) -> Self {
        let authority = Authority::ephemeral("test").unwrap();
        let (identity, network) = (Identity::issued_by(&authority), MemoryNetwork::new(1));
        let front = Box::pin(front(builder("front", &identity, &network)).start()).await.unwrap();
        let back = serve(builder("back", &identity, &network).seed(front.addresses()[0].clone()));
        let back = Box::pin(back.start()).await.unwrap();
        let names =
            |node: &Node| node.directory().snapshot().service_names().map(str::to_owned).collect::<Vec<_>>();
        let knows_back = || front.directory().snapshot().node(back.id()).is_some();
        eventually("the front node knows the back node's services", async || {
            knows_back() && names(&back).iter().all(|name| names(&front).contains(name))
        })
        .await;
        let port = Box::pin(gateway.listen(&front, ([127, 0, 0, 1], 0).into())).await.unwrap();
        Self { front, back, port, authority, identity, network }
    }

    /// Starts another node in the mesh.
    pub(crate) async fn join(&self, name: &str, serve: impl FnOnce(NodeBuilder) -> NodeBuilder) -> Node {
        let node = builder(name, &self.identity, &self.network).seed(self.front.addresses()[0].clone());
        Box::pin(serve(node).start()).await.unwrap()
    }

    pub(crate) const fn address(&self) -> SocketAddr {
        self.port.address()
    }

    /// Sends a `POST` with JSON over HTTP/1.1.
    pub(crate) async fn post(&self, path: &str, json: &str) -> FullResponse {
        self.post_with(path, &[], json).await
    }

    /// Like [`post`](Self::post), with extra headers, which may override the content type.
    pub(crate) async fn post_with(&self, path: &str, headers: &[(&str, &str)], body: &str) -> FullResponse {
        self.send(post(path, headers, Full::new(Bytes::from(body.to_owned())))).await
    }

    pub(crate) async fn get(&self, path: &str, headers: &[(&str, &str)]) -> FullResponse {
        let request =
            headers.iter().fold(Request::get(path), |request, (name, value)| request.header(*name, *value));
        self.send(request.body(Full::default()).unwrap()).await
    }

    /// Sends a request over HTTP/1.1, and reads the whole response.
    pub(crate) async fn send(&self, request: Request<Full<Bytes>>) -> FullResponse {
        FullResponse::read(self.http1(request).await).await
    }

    /// Sends a request on a new HTTP/1.1 connection, and returns once the response head arrives.
    pub(crate) async fn http1<B: SendBody>(&self, mut request: Request<B>) -> Response<Incoming> {
        let (mut sender, connection) = http1::handshake(self.connect().await).await.unwrap();
        TokioExecutor::new().execute(connection.with_upgrades());
        request.headers_mut().entry(HOST).or_insert_with(|| self.address().to_string().parse().unwrap());
        timeout(STEP_TIMEOUT, sender.send_request(request)).await.unwrap().unwrap()
    }

    /// Like [`http1`](Self::http1), over HTTP/2.
    pub(crate) async fn http2<B: SendBody>(&self, mut request: Request<B>) -> Response<Incoming> {
        let (mut sender, connection) =
            http2::handshake(TokioExecutor::new(), self.connect().await).await.unwrap();
        TokioExecutor::new().execute(connection);
        *request.uri_mut() = format!("http://{}{}", self.address(), request.uri()).parse().unwrap();
        timeout(STEP_TIMEOUT, sender.send_request(request)).await.unwrap().unwrap()
    }

    async fn connect(&self) -> TokioIo<TcpStream> {
        let stream = TcpStream::connect(self.address()).await.unwrap();
        stream.set_nodelay(true).unwrap();
        TokioIo::new(stream)
    }
}

/// The body of a request.
pub(crate) trait SendBody:
    http_body::Body<Data = Bytes, Error: std::error::Error + Send + Sync> + Send + Unpin + 'static
{
}

impl<B: http_body::Body<Data = Bytes, Error: std::error::Error + Send + Sync> + Send + Unpin + 'static>
    SendBody for B
{
}

/// A `POST` with JSON, unless the headers name another content type.
pub(crate) fn post<B>(path: &str, headers: &[(&str, &str)], body: B) -> Request<B> {
    let request = headers
        .iter()
        .fold(Request::post(path), |request, (name, value)| request.header(*name, value.as_bytes()));
    let mut request = request.body(body).unwrap();
    request.headers_mut().entry("content-type").or_insert_with(|| "application/json".parse().unwrap());
    request
}

/// Gives a node the default drain timeout, instead of the fixture's short one.
pub(crate) fn with_default_drain(node: NodeBuilder) -> NodeBuilder {
    node.configure(|config| config.drain_timeout = Config::default().drain_timeout)
}

/// Drains a node once its streams have this `age`, in virtual time. Checks that `ending` then ends within 3 s, and the drain soon after.
pub(crate) async fn drain_at<T>(node: &Node, age: Duration, ending: impl Future<Output = T>) -> T {
    qmesh_test_support::clock::run_while_idle(40);
    tokio::time::sleep(age).await;
    let (stopped, ended) = tokio::join!(
        timeout(Duration::from_secs(10), Box::pin(node.shutdown())),
        timeout(Duration::from_secs(3), Box::pin(ending))
    );
    stopped.expect("the drain must not wait for the stream");
    ended.expect("the stream must end early")
}

fn builder(name: &str, identity: &Identity, network: &MemoryNetwork) -> NodeBuilder {
    let mut config = Config::default();
    config.drain_timeout = Duration::from_secs(2);
    Node::builder(name).identity(identity.clone()).config(config).memory(network)
}

impl FullResponse {
    pub(crate) async fn read(response: Response<Incoming>) -> Self {
        let (head, body) = response.into_parts();
        let body = timeout(STEP_TIMEOUT, body.collect()).await.unwrap().unwrap();
        let trailers = body.trailers().cloned().unwrap_or_default();
        Self { status: head.status, headers: head.headers, body: body.to_bytes(), trailers }
    }

    pub(crate) fn text(&self) -> &str {
        str::from_utf8(&self.body).unwrap()
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|_| panic!("no JSON: {self:?}"))
    }

    /// The value of a header or trailer, or an empty string.
    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers.get(name).or_else(|| self.trailers.get(name)).map_or("", |value| value.to_str().unwrap())
    }
}
