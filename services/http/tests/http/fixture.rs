//! Meshes with the HTTP service `web`, and bodies that a test controls.

use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use axum::{Router, body::Body, extract::Request, response::Response};
use bytes::Bytes;
use futures_util::{future::join_all, stream};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use qmesh::{
    Failure, Sender,
    policy::{CanaryState, Change, Policy},
    testing::Mesh,
};
use qmesh_http::{Client, HttpServer, Profile};
use qmesh_ingress::budget::Budget;
use qmesh_test_support::wait::within;
use tokio::{
    sync::{mpsc, oneshot},
    time::{sleep, timeout},
};

/// The node that serves nothing.
pub(crate) const CALLER: usize = 0;
/// The node of the first instance.
pub(crate) const SERVER: usize = 1;
/// The most that travels with a head.
pub(crate) const INLINE: usize = 64 << 10;
pub(crate) const LONG: usize = 3 * INLINE;
pub(crate) const SECOND: Duration = Duration::from_secs(1);

/// A mesh in which the test itself responds to each request.
pub(crate) struct Scripted {
    pub(crate) mesh: Mesh,
    requests: mpsc::Receiver<(Request, oneshot::Sender<Response>)>,
}

#[derive(Clone, Default)]
pub(crate) struct Counter(Arc<AtomicUsize>);

/// Starts [`CALLER`], and a node for each instance. `server` gets that node's number.
pub(crate) async fn serve(
    instances: usize,
    server: impl Fn(usize) -> HttpServer + Send + Sync + 'static,
) -> Mesh {
    let mesh = Mesh::builder().nodes(instances + 1).furnish(move |site, node| match site.number() {
        CALLER => node,
        number => node.serve(server(number)),
    });
    mesh.build().await
}

pub(crate) fn web(router: Router) -> HttpServer {
    qmesh_http::server("web", router).unwrap()
}

pub(crate) fn web_with(router: Router, profile: Profile) -> HttpServer {
    qmesh_http::server_with("web", router, profile).unwrap()
}

/// Streams each request's body back.
pub(crate) fn echo() -> Router {
    Router::new().fallback(async |body: Body| body)
}

pub(crate) fn client(mesh: &Mesh, node: usize) -> Client {
    Client::new(&mesh.node(node), "web")
}

pub(crate) fn get(path: &str) -> Request {
    Request::get(path).body(Body::empty()).unwrap()
}

pub(crate) fn post(body: impl Into<Body>) -> Request {
    Request::post("/").body(body.into()).unwrap()
}

/// Returns the whole body of the response.
pub(crate) async fn fetch(client: &Client, request: Request) -> Result<Bytes, Failure> {
    soon(async { client.send(request).await?.into_body().bytes(usize::MAX).await }).await
}

/// Returns the status of the response, once its body has ended.
pub(crate) async fn status(client: &Client, request: Request) -> u16 {
    let response = soon(client.send(request)).await.unwrap_or_else(|failure| qmesh_http::problem(&failure));
    let status = response.status().as_u16();
    soon(response.into_body().bytes(usize::MAX)).await.unwrap();
    status
}

/// An empty response. With a `grpc_status`, it is gRPC's form that has only trailers.
pub(crate) fn response(status: u16, grpc_status: &str) -> Response {
    let mut response = Response::builder().status(status);
    if !grpc_status.is_empty() {
        response = response.header("content-type", "application/grpc").header("grpc-status", grpc_status);
    }
    response.body(Body::empty()).unwrap()
}

/// Makes version 2 a canary, and sends requests until there is a verdict.
pub(crate) async fn judge(mesh: &Mesh) -> CanaryState {
    let canary = r#"{ version = "2", steps = [50], hold = "2s", tolerance = 5 }"#;
    apply(mesh, &format!("[service.web]\ncanary = {canary}")).await;
    let client = client(mesh, CALLER);
    for _ in 0..30 {
        join_all((0..100).map(|_| status(&client, post("")))).await;
        sleep(SECOND).await;
        let state = mesh.node(CALLER).policy_status().await.canaries[0].state;
        if matches!(state, CanaryState::Aborted | CanaryState::Promoted) {
            return state;
        }
    }
    CanaryState::Running
}

/// Fails a test that would hang.
pub(crate) async fn soon<T>(work: impl Future<Output = T>) -> T {
    timeout(60 * SECOND, work).await.unwrap()
}

pub(crate) fn pattern(length: usize) -> Bytes {
    Bytes::from(Vec::from_iter(0..251_u8).repeat(length / 251 + 1)).slice(..length)
}

/// A body of unknown length, which is cut unless its sender finishes.
pub(crate) fn pipe() -> (Sender<Bytes>, Body) {
    let (sender, receiver) = qmesh::stream(4);
    (sender, Body::from_stream(receiver))
}

pub(crate) fn frames(frames: Vec<Frame<Bytes>>) -> Body {
    Body::new(StreamBody::new(stream::iter(frames.into_iter().map(Ok::<_, Infallible>))))
}

/// A body without end, which counts the bytes that were taken from it.
pub(crate) fn endless(taken: &Counter) -> Body {
    let (taken, piece) = (taken.clone(), pattern(16 << 10));
    Body::from_stream(stream::repeat_with(move || {
        taken.add(piece.len());
        Ok::<_, Infallible>(piece.clone())
    }))
}

pub(crate) async fn next_data<B>(body: &mut B) -> Result<Bytes, B::Error>
where
    B: http_body::Body<Data = Bytes> + Unpin,
{
    soon(body.frame()).await.expect("the body goes on").map(|frame| frame.into_data().unwrap())
}

/// Changes the policy, and lets it spread.
pub(crate) async fn apply(mesh: &Mesh, file: &str) {
    let change = Change::Apply(Policy::parse(file).unwrap());
    mesh.node(CALLER).change_policy(mesh.authority(), &change).await.unwrap();
    sleep(SECOND).await;
}

pub(crate) fn budget_used(mesh: &Mesh) -> usize {
    mesh.nodes().iter().map(|node| Budget::of(&node.into()).used()).sum()
}

/// Checks that no memory stays reserved, and that no call or task is left over.
pub(crate) async fn finish(mesh: Mesh) {
    within(15 * SECOND, "the budgets return to zero", || budget_used(&mesh) == 0).await;
    mesh.shutdown().await;
}

// === impl Scripted, Counter ===

impl Scripted {
    pub(crate) async fn start() -> Self {
        let (sender, requests) = mpsc::channel(1);
        let router = Router::new().fallback(move |request: Request| async move {
            let (respond, response) = oneshot::channel::<Response>();
            sender.send((request, respond)).await.unwrap();
            response.await.unwrap()
        });
        Self { mesh: serve(1, move |_| web(router.clone())).await, requests }
    }

    pub(crate) async fn accept(&mut self) -> (Request, oneshot::Sender<Response>) {
        soon(self.requests.recv()).await.unwrap()
    }

    /// Sends `request` from a node, and responds with `body`. Returns both messages as they arrive.
    pub(crate) async fn exchange(
        &mut self,
        node: usize,
        request: Request,
        body: Body,
    ) -> (Request, qmesh_http::Body) {
        let sending = client(&self.mesh, node).send(request);
        let (response, request) = tokio::join!(sending, async {
            let (request, respond) = self.accept().await;
            respond.send(Response::new(body)).unwrap();
            request
        });
        (request, response.unwrap().into_body())
    }
}

impl Counter {
    /// Returns the count before.
    pub(crate) fn add(&self, count: usize) -> usize {
        self.0.fetch_add(count, Relaxed)
    }

    pub(crate) fn get(&self) -> usize {
        self.0.load(Relaxed)
    }
}
