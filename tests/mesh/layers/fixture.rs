//! The fixture of all layer tests: a service with calls of each shape, and its nodes.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use parking_lot::Mutex;
use qmesh::{Context, Failure, Node, Outcome, Reason, Receiver, Server, ServiceClient};
use qmesh_tests::{EXPECTED_PANIC, TestMesh};
use tokio::time::sleep;

#[qmesh::service(name = "tests.Desk")]
pub(crate) trait Desk {
    /// Returns the metadata `label` of the call.
    async fn label(&self, cx: &Context) -> String;
    async fn fail(&self) -> Result<(), String>;
    /// Returns the sum of the items.
    async fn take(&self, items: Receiver<u64>) -> u64;
    async fn list(&self) -> Receiver<u64>;
    /// Answers after `millis` milliseconds.
    async fn wait(&self, millis: u64) -> u64;
    async fn panic(&self);
    /// Records the number in `notes`.
    #[oneway]
    async fn note(&self, number: u64);
}

#[derive(Clone, Default)]
pub(crate) struct DeskService {
    pub(crate) notes: Arc<Mutex<Vec<u64>>>,
    /// The number of `wait` handlers that ran to completion.
    pub(crate) completed_waits: Arc<AtomicU64>,
}

impl Desk for DeskService {
    async fn label(&self, cx: &Context) -> String {
        cx.metadata().get("label").unwrap_or_default().to_owned()
    }

    async fn fail(&self) -> Result<(), String> {
        Err("as asked".to_owned())
    }

    async fn take(&self, items: Receiver<u64>) -> u64 {
        items.collect().await.unwrap().iter().sum()
    }

    async fn list(&self) -> Receiver<u64> {
        let (sender, receiver) = qmesh::stream(1);
        sender.finish();
        receiver
    }

    async fn wait(&self, millis: u64) -> u64 {
        sleep(qmesh_tests::millis(millis)).await;
        self.completed_waits.fetch_add(1, Relaxed);
        millis
    }

    async fn panic(&self) {
        panic!("{EXPECTED_PANIC}");
    }

    async fn note(&self, number: u64) {
        self.notes.lock().push(number);
    }
}

/// A server whose handlers all write into `service_state`.
pub(crate) fn server(service_state: &DeskService) -> Server<DeskContract, DeskService> {
    let service_state = service_state.clone();
    DeskServer::new(move || service_state.clone())
}

/// Starts a serving node and a calling node.
pub(crate) async fn nodes(mesh: &TestMesh, server: Server<DeskContract, DeskService>) -> [Node; 2] {
    mesh.host_and_guest(|host| host.serve(server)).await
}

pub(crate) fn outcome_and_reason(failure: &Failure) -> (Outcome, Reason) {
    (failure.outcome(), failure.reason())
}

/// The calls of [`call_each_shape`]: the method of each call, and whether the call returns a service error.
pub(crate) const SHAPES: [(&str, bool); 6] =
    [("fail", true), ("take", false), ("list", false), ("note", false), ("note", false), ("note", false)];

/// Calls methods of each shape: one that returns a service error, an upload and a download. Then makes three
/// one-way sends: the number 1 is awaited, 2 uses `try_send`, and 3 uses a pinned client.
pub(crate) async fn call_each_shape(desk: &DeskClient) {
    assert_eq!(desk.fail().await.unwrap_err().to_string(), "as asked");
    let (sender, items) = qmesh::stream(2);
    sender.send(40).await.unwrap();
    sender.send(2).await.unwrap();
    sender.finish();
    assert_eq!(desk.take(items).await.unwrap(), 42);
    assert!(desk.list().await.unwrap().collect().await.unwrap().is_empty());
    desk.note(1).await.unwrap();
    desk.note(2).try_send().unwrap();
    desk.pinned().note(3).await.unwrap();
}
