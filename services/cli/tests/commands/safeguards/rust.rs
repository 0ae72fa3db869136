//! The kinds of service whose handlers run in the node's process.

use std::{convert::Infallible, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http::{Request, Response};
use http_body::Frame;
use http_body_util::{Either, StreamBody};
use qmesh::{Context, NodeRef, Receiver, Server, server::Served, testing::MemoryStore};
use qmesh_http::Body;
use qmesh_workflows::{Flow, Stop};
use serde::{Deserialize, Serialize};

use super::{
    backend::{Backend, HANG_LIMIT},
    caller::{SERVICE, WORKFLOW},
};

/// The time of each operation in the workflow's store.
const OPERATION_TIME: Duration = Duration::from_millis(12);

#[qmesh::service(name = "tests.Subject")]
pub(crate) trait Actor {
    async fn work(&mut self, cx: &Context);
    async fn hang(&mut self, cx: &Context);
    async fn nest(&mut self, cx: &Context);
    async fn ping(&self);
    async fn feed(&self, cx: &Context) -> Receiver<u32>;
}

#[derive(Default, Serialize, Deserialize, qmesh::Describe)]
pub(super) struct Count {
    calls: u32,
}

impl Actor for Count {
    async fn work(&mut self, cx: &Context) {
        self.calls += 1;
        cx.dependency::<Backend>().run("work").await;
    }

    async fn hang(&mut self, cx: &Context) {
        cx.dependency::<Backend>().run("hang").await;
    }

    async fn nest(&mut self, cx: &Context) {
        cx.dependency::<Backend>().run("nest").await;
    }

    async fn ping(&self) {}

    async fn feed(&self, cx: &Context) -> Receiver<u32> {
        Receiver::from_stream(stream::pending().take_until(cx.draining()))
    }
}

pub(super) async fn actor(
    node: &NodeRef,
    mut server: Server<ActorContract, Count>,
    backend: Backend,
    exclusive_timeout: Option<Duration>,
) -> Served {
    if let Some(timeout) = exclusive_timeout {
        server = server.exclusive_timeout(timeout);
    }
    node.serve(server.dependency(backend)).await.unwrap()
}

pub(super) async fn workflow(node: &NodeRef, backend: Backend) -> Served {
    let store = MemoryStore::new();
    store.set_operation_time(OPERATION_TIME);
    node.serve(WORKFLOW.server(run).dependency(backend).durable(store)).await.unwrap()
}

async fn run(flow: &mut Flow, method: String) -> Result<(), Stop> {
    let backend = Backend::clone(&flow.dependency::<Backend>());
    match &*method {
        "work" | "ping" => Ok(()),
        "feed" => flow.signal::<()>("never").await,
        _ => {
            let step = flow.step("step", |_| async {
                backend.run(&method).await;
                Ok::<_, Stop>(())
            });
            step.timeout(HANG_LIMIT).attempts(1).await
        }
    }
}

pub(super) async fn http(node: &NodeRef, backend: Backend) -> Served {
    let respond = tower::service_fn(move |request: Request<Body>| {
        let backend = backend.clone();
        let method = request.uri().path()[1..].to_owned();
        async move {
            if method == "feed" {
                let ticks = stream::repeat(Bytes::from_static(b"data: tick\n\n")).then(|event| async move {
                    tokio::time::sleep(Duration::from_millis(500)).await;
                    Ok::<_, Infallible>(Frame::data(event))
                });
                let events = StreamBody::new(ticks.boxed());
                return Response::builder()
                    .header("content-type", "text/event-stream")
                    .body(Either::Left(events));
            }
            backend.run(&method).await;
            Ok(Response::new(Either::Right(String::new())))
        }
    });
    node.serve(qmesh_http::server(SERVICE, respond).unwrap()).await.unwrap()
}
