//! A gRPC service as an endpoint, for a client that was generated from the same `.proto` file. The gRPC
//! server is a gateway on loopback; tests/e2e/gateway/test_import_grpc.py uses a third-party server.

use qmesh::{CallError, Code, Context, Identity, Node, Outcome, Reason, Receiver, Status, stream};
use qmesh_gateway::{
    Callers, Gateway,
    import::{Import, ParseTargetError, Target},
};
use qmesh_tests::{millis, secs};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

use self::generated::{
    google::protobuf::Empty,
    tests::{
        common::Money,
        depot::{self, Depot, DepotClient, DepotServer, Parcel},
    },
};

mod generated {
    qmesh::include_protos!("shapes");
}

/// Reports the progress of each upload to the method `total`: `item` for each item, and then `whole` if the
/// stream finished or `cut` if it was aborted.
struct DepotService(mpsc::Sender<&'static str>);

impl Depot for DepotService {
    async fn store(&mut self, _: &Context, parcel: Parcel) -> Result<Parcel, Status> {
        if parcel.id == 0 { Err(Status::new(Code::InvalidArgument, "no id")) } else { Ok(parcel) }
    }

    async fn list(&self, _: &Context, _: Empty) -> Result<Receiver<Parcel>, Status> {
        let items = [Ok(parcel(1)), Err(Status::new(Code::DataLoss, "a shelf broke").into())];
        Ok(Receiver::from_stream(futures_util::stream::iter(items)))
    }

    async fn total(&self, cx: &Context, mut parcels: Receiver<Parcel>) -> Result<Money, Status> {
        let (progress, (done_sender, done_receiver)) = (self.0.clone(), tokio::sync::oneshot::channel());
        // Read in a task, which keeps running if the handler is dropped.
        cx.spawn(async move {
            while let Ok(Some(_)) = parcels.recv().await {
                progress.send("item").await.unwrap();
            }
            progress.send(if parcels.recv().await.is_ok() { "whole" } else { "cut" }).await.unwrap();
            let _may_be_gone = done_sender.send(());
        });
        done_receiver.await.unwrap();
        Ok(Money { cents: 5, currency: "EUR".into() })
    }

    async fn r#move(
        &self,
        _: &Context,
        parcels: Receiver<Parcel>,
    ) -> Result<Receiver<depot::Status>, Status> {
        Ok(parcels.map(|parcel| depot::Status { moved: parcel.id }))
    }
}

fn parcel(id: u64) -> Parcel {
    Parcel { id, ..Parcel::default() }
}

/// Drains the pending change notifications.
async fn drain_notifications(changes: &mut Receiver<()>) {
    while let Ok(change) = timeout(millis(300), changes.recv()).await {
        assert_eq!(change, Ok(Some(())));
    }
}

#[tokio::test]
async fn a_generated_client_calls_all_shapes_of_an_imported_service() {
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [server_id, mesh_id] = folders.each_ref().map(|folder| Identity::dev(folder.path()).unwrap());
    let (progress, mut uploads) = mpsc::channel(8);
    let depot = DepotServer::new(move || DepotService(progress.clone()));
    let server = Node::builder("server").identity(server_id).serve(depot).start().await.unwrap();
    let gateway = Gateway::new(Callers::new()).trust_loopback();
    let port = gateway.listen(&server, "127.0.0.1:0".parse().unwrap()).await.unwrap();
    let import = Import::of(format!("grpc://{}/tests.depot.Depot", port.address()).parse().unwrap());
    let offered = async {
        loop {
            match import.clone().server("legacy.Depot").await {
                Ok(imported) => return imported,
                Err(error) => println!("not yet: {error}"),
            }
            sleep(millis(100)).await;
        }
    };
    let imported = timeout(secs(10), Box::pin(offered)).await.unwrap();
    let importer = Node::builder("importer").identity(mesh_id.clone()).serve(imported).start().await.unwrap();
    let caller = Node::builder("caller").identity(mesh_id).start().await.unwrap();

    for node in [&importer, &caller] {
        let depot = node.client_named::<DepotClient>("legacy.Depot");
        assert_eq!(depot.store(parcel(7)).await, Ok(parcel(7)));
        assert_eq!(
            depot.store(parcel(0)).await,
            Err(CallError::Service(Status::new(Code::InvalidArgument, "no id")))
        );

        let mut listed = depot.list(Empty {}).await.unwrap();
        assert_eq!(listed.recv().await, Ok(Some(parcel(1))));
        let end = listed.recv().await.unwrap_err();
        assert_eq!((end.code(), end.detail()), (Some(Code::DataLoss), "a shelf broke"));

        // The call returns its response stream before the caller has sent the first item.
        let (sender, parcels) = stream(1);
        // `changes` yields an item whenever the state of the service may have changed.
        let mut changes = node.changes("legacy.Depot").await.unwrap();
        let mut moved = depot.r#move(parcels).await.unwrap();
        drain_notifications(&mut changes).await;
        sender.send(parcel(3)).await.unwrap();
        assert_eq!(moved.recv().await, Ok(Some(depot::Status { moved: 3 })));
        assert_eq!(timeout(secs(5), changes.recv()).await, Ok(Ok(Some(()))), "a message is a change");
        drain_notifications(&mut changes).await;
        sender.finish();
        assert_eq!(moved.recv().await, Ok(None));
        assert_eq!(timeout(secs(5), changes.recv()).await, Ok(Ok(Some(()))), "the end is a change");

        assert_eq!(depot.total(Receiver::of([])).await.unwrap().cents, 5);
        assert_eq!(uploads.recv().await, Some("whole"));
        let (sender, parcels) = stream(1);
        let (cut, ()) = tokio::join!(depot.total(parcels), async {
            sender.send(parcel(1)).await.unwrap();
            assert_eq!(uploads.recv().await, Some("item"));
            drop(sender);
        });
        assert_eq!(cut.unwrap_err().failure().unwrap().outcome(), Outcome::Unknown);
        assert_eq!(uploads.recv().await, Some("cut"));
    }

    server.shutdown().await;
    let depot = caller.client_named::<DepotClient>("legacy.Depot");
    let withdrawn = async {
        loop {
            let error = depot.store(parcel(7)).fail_fast().timeout(secs(1)).await.unwrap_err();
            if error.failure().is_some_and(|failure| failure.reason() == Reason::NoEndpoint) {
                return;
            }
            sleep(millis(50)).await;
        }
    };
    timeout(secs(20), withdrawn).await.unwrap();
    caller.shutdown().await;
    importer.shutdown().await;
}

#[test]
fn plaintext_urls_must_be_loopback_and_invalid_urls_get_specific_errors() {
    for url in [
        "grpcs://a.example/a.B",
        "grpcs://[::1]:1/B",
        "grpc://localhost:1/a.B",
        "grpc://127.0.0.2:1/a.B",
        "grpc://[::1]:1/a.B",
    ] {
        assert_eq!(url.parse::<Target>().map(|target| target.to_string()).as_deref(), Ok(url));
    }
    for (url, error) in [
        ("grpc://a.example:1/a.B", ParseTargetError::Plaintext),
        ("grpc://localhost.example:1/a.B", ParseTargetError::Plaintext),
        ("grpc://192.0.2.1:1/a.B", ParseTargetError::Plaintext),
        ("grpc://0.0.0.0:1/a.B", ParseTargetError::Plaintext),
        ("grpcs://ada:secret@a.example/a.B", ParseTargetError::Credentials),
        ("grpc://localhost/a.B", ParseTargetError::Port),
        ("grpcs://a.example:70000/a.B", ParseTargetError::Port),
        ("grpcs://a.example:0/a.B", ParseTargetError::Port),
        ("grpcs://a.example", ParseTargetError::Service),
        ("grpcs://a.example/a.B/Get", ParseTargetError::Service),
        ("grpcs://a.example/a.B?token=1", ParseTargetError::Service),
        ("https://a.example/a.B", ParseTargetError::Form),
        ("localhost:1", ParseTargetError::Form),
        ("", ParseTargetError::Form),
    ] {
        assert_eq!(url.parse::<Target>(), Err(error), "{url}");
    }
}
