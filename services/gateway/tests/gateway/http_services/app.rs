//! The HTTP service `orders` behind a gateway, and the requests that stay open.

use std::{collections::BTreeMap, io, sync::Arc};

use bytes::Bytes;
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use http::{HeaderMap, Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::{body::Incoming, rt::Executor as _, upgrade::Upgraded};
use hyper_util::rt::{TokioExecutor, TokioIo};
use qmesh::NodeBuilder;
use qmesh_gateway::Gateway;
use qmesh_http::Body;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    sync::Notify,
    time::timeout,
};

use crate::fixture::{Fixture, STEP_TIMEOUT};

pub(super) const UPGRADE: [(&str, &str); 2] = [("connection", "upgrade"), ("upgrade", "websocket")];

type Frames = StreamBody<BoxStream<'static, io::Result<Frame<Bytes>>>>;

#[derive(Default)]
pub(super) struct Signals {
    /// A request for `/wait` has arrived.
    pub(super) waiting: Notify,
    /// Lets `/wait` respond, or a stream end.
    pub(super) proceed: Notify,
}

/// Publishes `orders` at `/orders`. The same application is also served as `hidden`.
pub(super) async fn start(gateway: Gateway) -> (Fixture, Arc<Signals>) {
    let signals = Arc::new(Signals::default());
    let shared = Arc::clone(&signals);
    let app = tower::service_fn(move |request| respond(Arc::clone(&shared), request));
    let server = |name| qmesh_http::server(name, app.clone()).unwrap();
    let serve = |node: NodeBuilder| node.serve(server("orders")).serve(server("hidden"));
    (Box::pin(Fixture::start(gateway.publish_http("orders", "/orders"), serve)).await, signals)
}

/// Most paths return the request's headers, its `target` and the `bytes` of its body, as JSON.
async fn respond(signals: Arc<Signals>, request: Request<Body>) -> io::Result<Response<Frames>> {
    let (data, response) = (|text: String| stream::iter([Ok(Frame::data(text.into()))]), Response::builder());
    match request.uri().path() {
        "/fail" => return Err(io::Error::other("the password is secret")),
        "/wait" => {
            signals.waiting.notify_one();
            signals.proceed.notified().await;
        }
        path @ ("/events" | "/cut") => {
            let trailers = HeaderMap::from_iter([("sum".parse().unwrap(), 7.into())]);
            let end =
                if path == "/cut" { Err(io::Error::other("cut")) } else { Ok(Frame::trailers(trailers)) };
            let frames = data("data: 1\n\n".into()).chain(stream::once(async move {
                signals.proceed.notified().await;
                end
            }));
            return Ok(response
                .header("content-type", "text/event-stream")
                .body(StreamBody::new(frames.boxed()))
                .unwrap());
        }
        "/socket" => {
            TokioExecutor::new().execute(async move {
                let (mut reader, mut writer) =
                    tokio::io::split(TokioIo::new(hyper::upgrade::on(request).await.unwrap()));
                tokio::io::copy(&mut reader, &mut writer).await
            });
            let response = UPGRADE.into_iter().fold(response, |it, (name, value)| it.header(name, value));
            return Ok(response.status(101).body(StreamBody::new(stream::empty().boxed())).unwrap());
        }
        _ => {}
    }
    let (head, body) = request.into_parts();
    let bytes = body.bytes(16 << 20).await.map_err(io::Error::other)?.len();
    let mut seen = BTreeMap::from([("target", head.uri.to_string()), ("bytes", bytes.to_string())]);
    for (name, value) in &head.headers {
        seen.entry(name.as_str()).or_default().push_str(value.to_str().unwrap());
    }
    Ok(Response::new(StreamBody::new(data(serde_json::to_string(&seen)?).boxed())))
}

pub(super) fn get(path: &str, headers: &[(&str, &str)]) -> Request<Full<Bytes>> {
    let request = headers.iter().fold(Request::get(path), |it, (name, value)| it.header(*name, *value));
    request.body(Full::default()).unwrap()
}

/// Reads the first event of a stream, and returns the rest.
pub(super) async fn events(response: Response<Incoming>) -> Incoming {
    let mut body = response.into_body();
    let first = timeout(STEP_TIMEOUT, body.frame()).await.unwrap().unwrap().unwrap();
    assert_eq!(first.into_data().unwrap(), "data: 1\n\n");
    body
}

/// Checks that an upgraded connection echoes, and returns it.
pub(super) async fn socket(response: Response<Incoming>) -> TokioIo<Upgraded> {
    assert_eq!(response.status(), 101);
    let mut socket = TokioIo::new(hyper::upgrade::on(response).await.unwrap());
    socket.write_u32(7).await.unwrap();
    socket.flush().await.unwrap();
    assert_eq!(timeout(STEP_TIMEOUT, socket.read_u32()).await.unwrap().unwrap(), 7);
    socket
}

pub(super) async fn assert_cut(body: Incoming) {
    timeout(STEP_TIMEOUT, body.collect()).await.unwrap().unwrap_err();
}

pub(super) async fn assert_closed(mut socket: TokioIo<Upgraded>) {
    timeout(STEP_TIMEOUT, socket.read_u8()).await.unwrap().unwrap_err();
}
