//! Calls the same methods on every kind of service.

use std::time::Duration;

use futures_util::future::BoxFuture;
use http::Request;
use qmesh::{
    CallError, Codec, Failure, NodeRef, Outcome, Reason,
    raw::{RawBody, RawClient, RawError, RawRequest},
};
use qmesh_http::Body;
use qmesh_workflows::Workflow;

pub(super) const SERVICE: &str = "tests.Subject";
/// Its input is the name of a method.
pub(super) const WORKFLOW: Workflow<String, ()> = Workflow::new(SERVICE);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Plain,
    Entity,
    Durable,
    Workflow,
    Worker,
    /// A worker with an explicit `concurrency`.
    LimitedWorker,
    Http,
    Imported,
}

#[derive(Clone)]
pub(super) struct Caller {
    pub(super) kind: Kind,
    pub(super) node: NodeRef,
    raw: RawClient,
    http: qmesh_http::Client,
}

impl Caller {
    pub(super) fn new(kind: Kind, node: NodeRef) -> Self {
        Self {
            kind,
            raw: node.raw_client(SERVICE, Codec::Json),
            http: qmesh_http::Client::new(node.clone(), SERVICE),
            node,
        }
    }

    pub(super) fn call(
        &self,
        method: &'static str,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<(), Failure>> {
        let caller = self.clone();
        match self.kind {
            Kind::Workflow => Box::pin(async move { caller.run(method, timeout).await }),
            Kind::Http => Box::pin(async move { caller.get(method, timeout).await.map(drop) }),
            _ => Box::pin(async move { caller.call_raw(method, timeout).await.map(drop) }),
        }
    }

    /// Reads an endless stream until it ends or fails.
    pub(super) fn read_feed(self) -> BoxFuture<'static, Result<(), Failure>> {
        let timeout = Duration::from_secs(10);
        Box::pin(async move {
            match self.kind {
                Kind::Workflow => {
                    let run = WORKFLOW.start(self.node.clone(), "feed", &"feed".to_owned()).await.unwrap();
                    run.client().watch().await.unwrap().collect().await.map(drop)
                }
                Kind::Http => self.get("feed", timeout).await.unwrap().bytes(1024).await.map(drop),
                _ => match self.call_raw("feed", timeout).await.unwrap() {
                    RawBody::Items(items) => items.collect().await.map(drop),
                    RawBody::Value(value) => panic!("{value:?} is no stream"),
                },
            }
        })
    }

    async fn call_raw(&self, method: &str, timeout: Duration) -> Result<RawBody, Failure> {
        let request = RawRequest {
            method: method.into(),
            arguments: "{}".into(),
            download: method == "feed",
            timeout: Some(timeout),
            key: matches!(self.kind, Kind::Entity | Kind::Durable).then(|| "hot".to_owned()),
            ..RawRequest::default()
        };
        match Box::pin(self.raw.call(request)).await {
            Ok(answer) => Ok(answer.body),
            Err(RawError::Failed(failure)) => Err(failure),
            Err(RawError::Service(error)) => panic!("{error}"),
        }
    }

    async fn get(&self, method: &str, timeout: Duration) -> Result<Body, Failure> {
        let request =
            Request::get(format!("/{method}")).header("qmesh-timeout-ms", timeout.as_millis().to_string());
        Ok(self.http.send(request.body(Body::empty()).unwrap()).await?.into_body())
    }

    /// Starts a new run. For `work`, the start is all that its caller waits for.
    async fn run(&self, method: &str, timeout: Duration) -> Result<(), Failure> {
        let run = WORKFLOW.run(self.node.clone(), &self.node.random().to_string());
        match run.client().start(Some(serde_json::json!(method))).timeout(timeout).await {
            Ok(_) if method == "work" => Ok(()),
            Ok(_) => run
                .result()
                .await
                .map_err(|why| Failure::new(Outcome::Unknown, Reason::Cancelled, why.to_string())),
            Err(CallError::Failed(failure)) => Err(failure),
            Err(CallError::Service(status)) => panic!("{status}"),
        }
    }
}
