//! Metadata of calls.

use qmesh::{Context, Failure, Outcome, Reason, Receiver};
use qmesh_tests::TestMesh;

#[qmesh::service(name = "tests.Labels")]
pub(crate) trait Labels {
    /// Returns all labels of the call, sorted.
    async fn labels(&self, cx: &Context) -> Vec<(String, String)>;
    /// Returns the labels that arrive with a call which the handler makes.
    async fn labels_below(&self, cx: &Context) -> Result<Vec<(String, String)>, Failure>;
    /// Sends the labels as a stream.
    async fn stream(&self, cx: &Context) -> Receiver<String>;
    /// Remembers the labels.
    #[oneway]
    async fn note(&mut self, cx: &Context);
    async fn noted(&self) -> Vec<(String, String)>;
}

#[derive(Default)]
struct LabelsService(Vec<(String, String)>);

fn metadata_of(cx: &Context) -> Vec<(String, String)> {
    cx.metadata().iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

impl Labels for LabelsService {
    async fn labels(&self, cx: &Context) -> Vec<(String, String)> {
        metadata_of(cx)
    }

    async fn labels_below(&self, cx: &Context) -> Result<Vec<(String, String)>, Failure> {
        cx.client::<LabelsClient>().labels().await
    }

    async fn stream(&self, cx: &Context) -> Receiver<String> {
        let (sender, receiver) = qmesh::stream(4);
        let labels = metadata_of(cx);
        cx.spawn(async move {
            for (key, value) in labels {
                sender.send(format!("{key}={value}")).await.unwrap();
            }
            sender.finish();
        });
        receiver
    }

    async fn note(&mut self, cx: &Context) {
        self.0 = metadata_of(cx);
    }

    async fn noted(&self) -> Vec<(String, String)> {
        self.0.clone()
    }
}

#[tokio::test(start_paused = true)]
async fn metadata_reaches_local_and_remote_handlers_of_every_shape() {
    let mesh = TestMesh::new();
    // `host_and_guest` starts the serving node `node-0` and the calling node `guest`.
    let nodes = mesh.host_and_guest(|host| host.serve(LabelsServer::new(LabelsService::default))).await;
    let blue = vec![("tenant".to_owned(), "Blue".to_owned())];
    for node in &nodes {
        let client = node.client::<LabelsClient>();
        assert_eq!(client.labels().await.unwrap(), []);
        assert_eq!(client.labels().metadata("tenant", "Red").metadata("tenant", "Blue").await.unwrap(), blue);
        assert_eq!(
            client.labels_below().metadata("tenant", "Blue").await.unwrap(),
            [],
            "nested calls do not inherit metadata"
        );
        let items = client.stream().metadata("tenant", "Blue").await.unwrap().collect().await.unwrap();
        assert_eq!(items, ["tenant=Blue"]);
        client.note().metadata("tenant", "Blue").await.unwrap();
        assert_eq!(client.noted().await.unwrap(), blue);
        client.note().await.unwrap();
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_call_with_invalid_or_oversized_metadata_is_not_sent() {
    let mesh = TestMesh::new();
    let nodes = mesh.host_and_guest(|host| host.serve(LabelsServer::new(LabelsService::default))).await;
    let client = nodes[1].client::<LabelsClient>();
    client.labels().metadata("k", "x".repeat(8191)).await.unwrap();
    let large = "x".repeat(8192);
    let refused = [
        client.labels().metadata("k", &large).await.map(drop).unwrap_err(),
        client.note().metadata("k", &large).await.unwrap_err(),
        client.stream().metadata("k", &large).await.map(drop).unwrap_err(),
        nodes[0].client::<LabelsClient>().labels().metadata("k", &large).await.map(drop).unwrap_err(),
    ];
    for failure in refused {
        assert_eq!((failure.outcome(), failure.reason()), (Outcome::NotSent, Reason::TooLarge), "{failure}");
        assert!(failure.detail().contains("8193"), "{failure}");
    }
    let failure = client.labels().metadata("Tenant", "blue").await.unwrap_err();
    assert_eq!((failure.outcome(), failure.reason()), (Outcome::NotSent, Reason::BadArguments), "{failure}");
    assert_eq!(client.labels().await.unwrap(), [], "the channel still works");
    TestMesh::shut_down(nodes).await;
}
