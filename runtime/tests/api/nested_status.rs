//! The errors of calls, in a handler that returns `Status`.

use qmesh::{Authority, CallError, Code, Context, Identity, MemoryNetwork, Node, Status};

#[qmesh::service(name = "tests.Shelf")]
trait Shelf {
    async fn find(&self) -> Result<u32, Status>;
    async fn count(&self) -> u32;
    async fn order(&self, cx: &Context, service: String) -> Result<u32, Status>;
}

struct Empty;

impl Shelf for Empty {
    async fn find(&self) -> Result<u32, Status> {
        Err(Status::new(Code::NotFound, "no pears"))
    }

    async fn count(&self) -> u32 {
        0
    }

    #[tracing::instrument(skip(self, cx))]
    async fn order(&self, cx: &Context, service: String) -> Result<u32, Status> {
        let shelf: ShelfClient = cx.node_ref().client_named(&service);
        Ok(shelf.count().fail_fast().await? + shelf.find().await?)
    }
}

#[tokio::test(start_paused = true)]
async fn a_status_is_passed_on_and_a_failed_call_becomes_internal() {
    let identity = Identity::issued_by(&Authority::ephemeral("tests").unwrap());
    let node = Node::builder("shop").identity(identity).memory(&MemoryNetwork::new(1));
    let node = node.serve(ShelfServer::new(|| Empty)).start().await.unwrap();
    let shelf: ShelfClient = node.client();
    let not_found = Status::new(Code::NotFound, "no pears");
    assert_eq!(shelf.order("tests.Shelf").await, Err(CallError::Service(not_found)));
    let Err(CallError::Service(status)) = shelf.order("tests.Absent").await else { panic!("no status") };
    assert_eq!(status.code, Code::Internal);
    node.shutdown().await;
}
