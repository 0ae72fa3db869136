//! A service whose methods all take `&mut self` may have state that is not `Sync`, such as a database
//! connection. A contract with a `Sync` bound requires `Sync` state.

use std::cell::{Cell, RefCell};

use qmesh::{Context, Outcome, Server, ServiceClient as _};
use qmesh_tests::{EXPECTED_PANIC, TestMesh, expect_panics, millis, secs};
use tokio::time::sleep;

#[qmesh::service(name = "tests.Unshared")]
pub(crate) trait Unshared {
    async fn add(&mut self, line: String) -> usize;
    async fn lines(&mut self) -> Vec<String>;
    /// Panics.
    async fn fall(&mut self);
}

/// Neither field is `Sync`.
#[derive(Default)]
struct NotSyncState {
    lines: RefCell<Vec<String>>,
    reads: Cell<u32>,
}

impl Unshared for NotSyncState {
    async fn add(&mut self, line: String) -> usize {
        self.lines.borrow_mut().push(line);
        sleep(millis(5)).await;
        self.lines.borrow().len()
    }

    async fn lines(&mut self) -> Vec<String> {
        self.reads.set(self.reads.get() + 1);
        self.lines.borrow().clone()
    }

    async fn fall(&mut self) {
        panic!("{EXPECTED_PANIC}");
    }
}

impl NotSyncState {
    async fn tidy(&mut self, _cx: &Context) {
        sleep(millis(1)).await;
        self.lines.borrow_mut().retain(|line| !line.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_state_that_is_not_sync_serves_calls_and_jobs_one_by_one() {
    expect_panics();
    let mesh = TestMesh::new();
    let server = UnsharedServer::new(NotSyncState::default).every(secs(60), NotSyncState::tidy);
    // `host_and_guest` starts the serving node `node-0` and the calling node `guest`.
    let nodes = mesh.host_and_guest(|host| host.serve(server)).await;
    let [on_host, on_guest] = [&nodes[0], &nodes[1]].map(|node| node.client::<UnsharedClient>());
    let (one, other) = tokio::join!(on_host.add("one"), on_guest.add(""));
    assert_eq!([one.unwrap(), other.unwrap()].iter().sum::<usize>(), 3, "the calls run one after the other");
    sleep(secs(61)).await;
    assert_eq!(on_guest.lines().await.unwrap(), ["one"]);
    assert_eq!(on_host.fall().await.unwrap_err().outcome(), Outcome::Unknown);
    assert!(on_guest.lines().await.unwrap().is_empty(), "the factory has created a new state");
    TestMesh::shut_down(nodes).await;

    let local_client = UnsharedClient::local(UnsharedServer::new(NotSyncState::default)).await.unwrap();
    assert_eq!(local_client.add("one").await.unwrap(), 1);
}

/// Generic code may require `Sync` state, even though the contract does not.
fn server_of<S: Unshared + Send + Sync + 'static>(make: fn() -> S) -> Server<UnsharedContract, S> {
    UnsharedServer::new(make)
}

#[derive(Default)]
struct SyncState(Vec<String>);

impl Unshared for SyncState {
    async fn add(&mut self, line: String) -> usize {
        self.0.push(line);
        self.0.len()
    }

    async fn lines(&mut self) -> Vec<String> {
        self.0.clone()
    }

    async fn fall(&mut self) {}
}

#[tokio::test(start_paused = true)]
async fn generic_code_may_still_require_sync() {
    let local_client = UnsharedClient::local(server_of(|| SyncState(Vec::new()))).await.unwrap();
    assert_eq!(local_client.add("one").await.unwrap(), 1);
}

#[qmesh::service(name = "tests.Threaded")]
pub(crate) trait Threaded: Sync {
    async fn count(&mut self) -> usize;
}

impl Threaded for SyncState {
    async fn count(&mut self) -> usize {
        self.0.len()
    }
}

/// Needs `S: Sync`, which only the contract's bound implies.
fn read_from_another_thread<S: Threaded>(state: &S, read: fn(&S) -> usize) -> usize {
    std::thread::scope(|scope| scope.spawn(|| read(state)).join().unwrap())
}

#[tokio::test(start_paused = true)]
async fn generic_code_can_rely_on_the_sync_bound_of_a_contract() {
    assert_eq!(read_from_another_thread(&SyncState(vec!["one".to_owned()]), |shared| shared.0.len()), 1);
    let local_client = ThreadedClient::local(ThreadedServer::new(SyncState::default)).await.unwrap();
    assert_eq!(local_client.count().await.unwrap(), 0);
}
