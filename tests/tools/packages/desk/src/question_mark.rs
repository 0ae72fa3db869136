//! The feature `status-from-call`, which the workspace's tests leave off.

use qmesh::{CallError, Code, Context, Node, Status};

#[qmesh::service(name = "guests.Shelf")]
pub trait Shelf {
    async fn find(&self) -> Result<u32, Status>;
    async fn count(&self) -> u32;
    async fn order(&self, cx: &Context, service: String) -> Result<u32, Status>;
}

pub struct Empty;

impl Shelf for Empty {
    async fn find(&self) -> Result<u32, Status> {
        Err(Status::new(Code::NotFound, "no pens"))
    }

    async fn count(&self) -> u32 {
        0
    }

    async fn order(&self, cx: &Context, service: String) -> Result<u32, Status> {
        let shelf: ShelfClient = cx.node_ref().client_named(&service);
        Ok(shelf.count().fail_fast().await? + shelf.find().await?)
    }
}

pub async fn check(node: &Node) {
    let shelf: ShelfClient = node.client();
    let not_found = Status::new(Code::NotFound, "no pens");
    assert_eq!(shelf.order("guests.Shelf").await, Err(CallError::Service(not_found)));
    let failed = shelf.order("guests.Absent").await;
    assert!(matches!(failed, Err(CallError::Service(Status { code: Code::Internal, .. }))), "{failed:?}");
}
