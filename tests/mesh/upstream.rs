//! When a service's upstream call fails, its caller gets the real reason, before the deadline and with an
//! accurate message.

use std::time::Duration;

use qmesh::{
    CallError, Context, Failure, Outcome, Reason,
    prelude::{Deserialize, Serialize},
};
use qmesh_tests::{TestMesh, millis, secs};

#[qmesh::service(name = "tests.Orders")]
pub(crate) trait Orders {
    /// Calls a service without instances.
    async fn place(&mut self, cx: &Context) -> Result<(), OrderError>;
    /// Makes a one-way send to a service without instances.
    async fn tell(&self, cx: &Context) -> Result<(), OrderError>;
    /// Calls its own service recursively, `below` levels deep. No level waits for anything else.
    async fn count(&self, cx: &Context, below: u32) -> Result<u32, OrderError>;
}

#[qmesh::service(name = "tests.Notifier")]
pub(crate) trait Notifier {
    async fn notify(&self);
    #[oneway]
    async fn post(&self);
}

#[derive(Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum OrderError {
    #[error(transparent)]
    Upstream(#[from] Failure),
}

struct OrdersService;

impl Orders for OrdersService {
    async fn place(&mut self, cx: &Context) -> Result<(), OrderError> {
        Ok(cx.client::<NotifierClient>().notify().await?)
    }

    async fn tell(&self, cx: &Context) -> Result<(), OrderError> {
        Ok(cx.client::<NotifierClient>().post().await?)
    }

    async fn count(&self, cx: &Context, below: u32) -> Result<u32, OrderError> {
        if below == 0 {
            return Ok(0);
        }
        let count: Result<u32, OrderError> =
            cx.client::<OrdersClient>().count(below - 1).await.map_err(CallError::lift);
        Ok(count? + 1)
    }
}

fn upstream_failure(result: Result<(), CallError<OrderError>>) -> Failure {
    match result {
        Err(CallError::Service(OrderError::Upstream(failure))) => failure,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_caller_learns_why_a_nested_call_failed() {
    let mesh = TestMesh::new();
    // `host_and_guest` starts the serving node `node-0` and the calling node `guest`.
    let nodes = mesh.host_and_guest(|host| host.serve(OrdersServer::new(|| OrdersService))).await;
    for node in &nodes {
        let orders = node.client::<OrdersClient>();
        for timeout in [millis(100), secs(1), secs(10)] {
            let (placed, sent) =
                (orders.place().timeout(timeout).await, orders.tell().timeout(timeout).await);
            for (failure, called) in [(upstream_failure(placed), "place"), (upstream_failure(sent), "tell")] {
                assert_eq!((failure.outcome(), failure.reason()), (Outcome::NotSent, Reason::NoEndpoint));
                assert_eq!(failure.called_by(), Some(&*format!("tests.Orders/{called}")));
            }
        }
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_propagated_failure_does_not_mark_the_outer_call_as_not_sent() {
    let mesh = TestMesh::new();
    let nodes = mesh.host_and_guest(|host| host.serve(OrdersServer::new(|| OrdersService))).await;
    for node in &nodes {
        let error = node.client::<OrdersClient>().place().await.unwrap_err();
        let expected = "tests.Orders/place ran, but its call of tests.Notifier/notify was not sent: \
                    no node serves tests.Notifier; known services: tests.Orders";
        assert_eq!(error.to_string(), expected);
    }
    let direct = nodes[1].client::<NotifierClient>().notify().fail_fast().await.unwrap_err();
    assert!(direct.to_string().starts_with("tests.Notifier/notify: not sent: "), "{direct}");
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_deadline_of_milliseconds_suffices_for_nested_calls() {
    let mesh = TestMesh::new();
    let nodes = mesh.host_and_guest(|host| host.serve(OrdersServer::new(|| OrdersService))).await;
    for node in &nodes {
        let orders = node.client::<OrdersClient>();
        assert_eq!(orders.count(8).timeout(Duration::from_millis(5)).await.unwrap(), 8);
    }
    TestMesh::shut_down(nodes).await;
}

#[test]
fn a_string_error_converts_to_anyhow() {
    let refused = Err::<(), _>(CallError::Service("sold out".to_owned()));
    let converted: anyhow::Result<()> = refused.map_err(anyhow::Error::msg);
    assert_eq!(converted.unwrap_err().to_string(), "sold out");
}
