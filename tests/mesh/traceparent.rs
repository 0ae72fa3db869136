//! Calls that belong to the trace of an HTTP request.

use opentelemetry::{Context as OtelContext, trace::TraceContextExt as _};
use qmesh::{
    Context, Failure, Receiver,
    trace::{TraceParent, within},
};
use qmesh_tests::{TestMesh, millis};
use tokio::time::sleep;

#[qmesh::service(name = "tests.Behind")]
pub(crate) trait Behind {
    /// Returns the trace of the call.
    async fn trace(&self, cx: &Context) -> Option<String>;
    /// Returns the trace of a call that the handler makes.
    async fn nested(&self, cx: &Context) -> Result<Option<String>, Failure>;
    async fn items(&self, cx: &Context) -> Receiver<String>;
    /// Returns the `tracestate` of the call.
    async fn state(&self) -> String;
}

struct Service;

impl Behind for Service {
    async fn trace(&self, cx: &Context) -> Option<String> {
        cx.trace_id()
    }

    async fn nested(&self, cx: &Context) -> Result<Option<String>, Failure> {
        sleep(millis(1)).await;
        cx.client::<BehindClient>().trace().await
    }

    async fn items(&self, cx: &Context) -> Receiver<String> {
        Receiver::of(cx.trace_id())
    }

    async fn state(&self) -> String {
        OtelContext::current().span().span_context().trace_state().header()
    }
}

const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";

#[tokio::test(start_paused = true)]
async fn all_calls_of_a_request_belong_to_its_trace() {
    let mesh = TestMesh::new();
    // `host_and_guest` starts the serving node `node-0` and the calling node `guest`.
    let [host, gateway] = mesh.host_and_guest(|host| host.serve(BehindServer::new(|| Service))).await;
    let behind = gateway.client::<BehindClient>();
    for flags in ["00", "01"] {
        let header = format!("00-{TRACE}-b7ad6b7169203331-{flags}");
        let parent = TraceParent::from(&header).tracestate(["shop=7", "till=8"]);
        // `within` runs the future in the trace of `parent`.
        let seen = within(parent, async {
            sleep(millis(1)).await;
            let items = behind.items().await?.collect().await?;
            let state = behind.state().await?;
            anyhow::Ok((behind.trace().await?, behind.nested().await?, items, state))
        });
        let trace = Some(TRACE.to_owned());
        let expected = (trace.clone(), trace, vec![TRACE.to_owned()], "shop=7,till=8".to_owned());
        assert_eq!(seen.await.unwrap(), expected, "{flags}");
        assert!(
            !gateway.trace(TRACE).is_empty() && !host.trace(TRACE).is_empty(),
            "both nodes retain the trace"
        );

        let single = behind.trace().traceparent(&header).await.unwrap();
        assert_eq!(single.as_deref(), Some(TRACE));
    }
    let failure = within(format!("00-{TRACE}-b7ad6b7169203331-01").as_str(), async {
        gateway.client::<super::unshared::UnsharedClient>().lines().fail_fast().await
    });
    assert_eq!(failure.await.unwrap_err().trace_id(), Some(TRACE));
    TestMesh::shut_down([host, gateway]).await;
}

#[tokio::test(start_paused = true)]
async fn a_bad_header_starts_a_new_trace() {
    let mesh = TestMesh::new();
    let [host, gateway] = mesh.host_and_guest(|host| host.serve(BehindServer::new(|| Service))).await;
    let behind = gateway.client::<BehindClient>();
    for header in [None, Some("00-trace-me-01")] {
        let trace = within(header, async { behind.trace().await }).await.unwrap().unwrap();
        assert!(trace.len() == 32 && trace != TRACE && !gateway.trace(&trace).is_empty(), "{trace}");
        let trace = behind.trace().traceparent(header).await.unwrap().unwrap();
        assert!(!gateway.trace(&trace).is_empty(), "{trace}");
    }
    let outside = behind.trace().await.unwrap();
    assert!(outside.is_some_and(|trace| trace != TRACE));
    TestMesh::shut_down([host, gateway]).await;
}
