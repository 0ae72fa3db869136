//! Calls without a contract: by the names of methods, with JSON.

use qmesh::{
    CallError, Context, Node, Outcome, Reason, Receiver, ServiceClient, calls::ServiceError, stream,
};
use qmesh_tests::{
    TestMesh, secs, spawn, watch,
    work::{self, WorkClient},
};
use serde_json::{Value, json};
use tokio::time::timeout;

#[qmesh::service(name = "tests.Dynamic")]
pub(crate) trait Dynamic {
    async fn add(&mut self, one: u64, other: u64) -> Result<u64, String>;
    #[oneway]
    async fn tell(&mut self, cx: &Context, text: String);
    /// Returns the text of the last `tell` with its metadata `request`, and the metadata `request` of this
    /// call.
    async fn told(&self, cx: &Context) -> [String; 2];
    async fn sum(&self, numbers: Receiver<u64>) -> u64;
    async fn count(&self, to: u64) -> Result<Receiver<u64>, String>;
    async fn double(&self, numbers: Receiver<u64>) -> Receiver<u64>;
    async fn never(&self) -> Receiver<u64>;
}

#[derive(Default)]
struct DynamicService(String);

impl Dynamic for DynamicService {
    async fn add(&mut self, one: u64, other: u64) -> Result<u64, String> {
        one.checked_add(other).ok_or_else(|| "too much".to_owned())
    }

    async fn tell(&mut self, cx: &Context, text: String) {
        self.0 = format!("{text} {}", cx.metadata().get("request").unwrap_or_default());
    }

    async fn told(&self, cx: &Context) -> [String; 2] {
        [self.0.clone(), cx.metadata().get("request").unwrap_or_default().to_owned()]
    }

    async fn sum(&self, mut numbers: Receiver<u64>) -> u64 {
        let mut sum = 0;
        while let Ok(Some(number)) = numbers.recv().await {
            sum += number;
        }
        sum
    }

    async fn count(&self, to: u64) -> Result<Receiver<u64>, String> {
        if to > 1000 { Err("too far".to_owned()) } else { Ok(Receiver::of(0..to)) }
    }

    async fn double(&self, numbers: Receiver<u64>) -> Receiver<u64> {
        numbers.map(|number| 2 * number)
    }

    async fn never(&self) -> Receiver<u64> {
        Receiver::from_stream(futures_util::stream::pending())
    }
}

/// Starts a serving node and a calling node.
async fn nodes(mesh: &TestMesh) -> [Node; 2] {
    mesh.host_and_guest(|host| host.serve(DynamicServer::new(DynamicService::default))).await
}

#[tokio::test(start_paused = true)]
async fn methods_are_called_by_name_on_this_node_and_on_others() {
    let mesh = TestMesh::new();
    let nodes = nodes(&mesh).await;
    for node in &nodes {
        let client = node.dynamic("tests.Dynamic");
        for client in [client.clone(), client.at("node-0")] {
            assert_eq!(client.call("add", &json!({"one": 1, "other": 2})).await.unwrap(), 3);
            assert_eq!(client.call("Add", &json!({"one": 1, "other": 2})).await.unwrap(), 3);
            let error = client.call("add", &json!({"one": u64::MAX, "other": 1})).await.unwrap_err();
            assert!(
                matches!(error, CallError::Service(ServiceError(Value::String(text))) if text == "too much")
            );
            client.call("tell", &json!({"text": "hello"})).metadata("request", "7").await.unwrap();
            let told = client.call("told", &json!({})).metadata("request", "8").timeout(secs(5)).await;
            assert_eq!(told.unwrap(), json!(["hello 7", "8"]));
        }
    }
    let failure = nodes[1].dynamic("tests.Nobody").call("add", &json!({})).fail_fast().await.unwrap_err();
    assert_eq!(failure.failure().map(qmesh::Failure::outcome), Some(Outcome::NotSent), "{failure}");
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn clients_for_keys_share_one_channel() {
    let mesh = TestMesh::new();
    let nodes = nodes(&mesh).await;
    let client = nodes[1].dynamic("tests.Dynamic");
    for key in 0..50 {
        client.by_key(&format!("key-{key}")).call("told", &json!({})).await.unwrap();
        client.at("node-0").call("told", &json!({})).await.unwrap();
    }
    let tree = nodes[0].tree();
    let channels = tree.iter().filter(|actor| actor.path.contains("/channel/")).count();
    assert!(channels < 5, "{channels} channels");
    TestMesh::shut_down(nodes).await;
}

/// An instance stops waiting for the handover of a key after 10 s. The caller, which is on the same node,
/// must then retry.
#[tokio::test(start_paused = true)]
async fn a_keyed_call_to_the_local_instance_is_retried() {
    let mesh = TestMesh::new();
    let old = mesh.node("node-0").serve(work::server()).start().await.unwrap();
    let client = old.client::<WorkClient>();
    let slow = |key| spawn(client.by_key(&format!("key-{key}")).pause(15_000_u64).timeout(secs(30)));
    let slow: Vec<_> = (0..20).map(slow).collect();
    tokio::time::sleep(secs(1)).await;
    let new = mesh.node("new").serve(work::server()).start().await.unwrap();
    let nodes = [old, new];
    watch::converged(&nodes, secs(10)).await;
    let work = nodes[1].dynamic("tests.Work");
    let calls =
        (0..20).map(|key| work.by_key(&format!("key-{key}")).call("whoami", &json!({})).timeout(secs(25)));
    let owners = futures_util::future::join_all(calls.map(IntoFuture::into_future)).await;
    let owners: Vec<_> = owners.into_iter().map(Result::unwrap).collect();
    assert!(owners.contains(&json!("new")) && owners.contains(&json!("node-0")), "{owners:?}");
    for call in slow {
        call.await.unwrap().unwrap();
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn streams_go_in_both_directions() {
    let mesh = TestMesh::new();
    let nodes = nodes(&mesh).await;
    for node in &nodes {
        let client = node.dynamic("tests.Dynamic");
        let numbers = || Receiver::of((0..200).map(Value::from));
        assert_eq!(client.call("sum", &json!({})).upload(numbers()).await.unwrap(), 19_900);
        let counted = client.call("count", &json!({"to": 300})).items().await.unwrap().collect().await;
        assert_eq!(counted.unwrap(), (0..300).map(Value::from).collect::<Vec<_>>());
        let doubled = client.call("double", &json!({})).upload(numbers()).items().await.unwrap();
        assert_eq!(doubled.collect().await.unwrap()[199], 398);

        // Send all twenty items before reading the first result, in one task.
        let (sender, upload) = stream(1);
        let mut doubled = client.call("double", &json!({})).upload(upload).items().await.unwrap();
        for number in 0..10 {
            sender.send(json!(number)).await.unwrap();
            sender.send(json!(number)).await.unwrap();
        }
        sender.finish();
        assert_eq!(doubled.recv().await.unwrap(), Some(json!(0)));
        assert_eq!(doubled.collect().await.unwrap().len(), 19);

        let error = client.call("count", &json!({"to": 2000})).items().await.unwrap_err();
        assert!(matches!(error, CallError::Service(ServiceError(Value::String(text))) if text == "too far"));
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_dropped_or_idle_stream_is_aborted_on_the_other_side() {
    let mesh = TestMesh::new();
    let nodes = nodes(&mesh).await;
    for node in &nodes {
        let client = node.dynamic("tests.Dynamic");
        let (sender, upload) = stream(1);
        let mut doubled = client.call("double", &json!({})).upload(upload).items().await.unwrap();
        sender.send(json!(1)).await.unwrap();
        assert_eq!(doubled.recv().await.unwrap(), Some(json!(2)));
        drop(sender);
        doubled.recv().await.expect_err("the caller's stream was aborted");

        let (sender, upload) = stream(1);
        let doubled = client.call("double", &json!({})).upload(upload).items().await.unwrap();
        drop(doubled);
        timeout(secs(5), sender.closed()).await.expect("the service learns that the caller stopped reading");

        let idle = client.call("never", &json!({})).idle_timeout(secs(2)).items().await.unwrap();
        assert_eq!(idle.collect().await.unwrap_err().reason(), Reason::Idle);
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_call_whose_streams_do_not_match_its_method_fails_with_advice() {
    let mesh = TestMesh::new();
    let nodes = nodes(&mesh).await;
    for node in &nodes {
        let client = node.dynamic("tests.Dynamic");
        let none = json!({});
        let upload = || Receiver::of([json!(1)]);
        let wrong = [
            (
                client.call("sum", &none).items().await.map(drop),
                "`sum` takes a stream: pass one with `upload`",
            ),
            (client.call("told", &none).items().await.map(drop), "`told` returns no stream"),
            (client.call("told", &none).upload(upload()).await.map(drop), "`told` takes no stream"),
            (client.call("double", &none).upload(upload()).await.map(drop), "request it with `items`"),
            (client.call("never", &none).await.map(drop), "`never` is a streaming method"),
        ];
        for (called, text) in wrong {
            let failure = called.unwrap_err();
            assert_eq!(failure.failure().map(qmesh::Failure::outcome), Some(Outcome::NotSent), "{failure}");
            assert!(failure.to_string().contains(text), "{failure}");
        }
    }
    TestMesh::shut_down(nodes).await;
}
