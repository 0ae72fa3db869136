//! Nested calls that wait for each other either complete, or fail with their cycle before their deadline.

use std::time::Duration;

use futures_util::{future::join_all, stream};
use qmesh::{CallError, Context, Reason, Receiver, ServiceClient as _, testing::Mesh};
use qmesh_tests::{millis, secs};
use tokio::time::{Instant, sleep, timeout};
use tower::layer::util::Identity;

/// How long each handler waits before its nested call.
const PAUSE: Duration = millis(30);

/// A path has a letter for each further call: the name of a service, in upper case for `write`.
#[qmesh::service(name = "tests.Stop")]
pub(crate) trait Stop {
    async fn read(&self, cx: &Context, path: String) -> Result<(), String>;
    async fn write(&mut self, cx: &Context, path: String) -> Result<(), String>;
    async fn linger(&self, ms: u64);
    /// Reads the other service with a timeout, or else with a timer. Returns whether the read succeeded.
    async fn try_read(&mut self, cx: &Context, other: String, ms: u64, has_timer: bool) -> bool;
    /// Passes an upload on to the `next` service, if there is one.
    async fn relay(&mut self, cx: &Context, next: String, items: Receiver<u8>) -> Result<(), String>;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Plain,
    Layered,
    Entity,
}

const KINDS: [Kind; 3] = [Kind::Plain, Kind::Layered, Kind::Entity];

impl Kind {
    fn client(self, node: &qmesh::NodeRef, name: &str) -> StopClient {
        let client = node.client_named::<StopClient>(&format!("stop.{}", name.to_lowercase()));
        if self == Self::Entity { client.by_key("key") } else { client }
    }

    async fn follow(self, node: impl Into<qmesh::NodeRef>, path: &str) -> Result<(), String> {
        let node = node.into();
        sleep(PAUSE).await;
        let Some((next, rest)) = path.split_at_checked(1) else { return Ok(()) };
        let client = self.client(&node, next);
        let result =
            if next == next.to_lowercase() { client.read(rest).await } else { client.write(rest).await };
        result.map_err(|error| error.to_string())
    }

    /// Serves `a` on node 0 and `b` on node 1. `job` is a path that `a` follows every 20 ms.
    async fn start(self, job: Option<&'static str>) -> Mesh {
        let mesh = Mesh::builder().nodes(2).furnish(move |site, node| {
            let mut server = match self {
                Self::Plain => StopServer::new(move || self),
                Self::Layered => StopServer::new(move || self).layer(Identity::new()),
                Self::Entity => StopServer::per_key(move |_| self),
            };
            if let Some(path) = job.filter(|_| site.number() == 0) {
                server = server.dependency(path).every(millis(20), Self::job);
            }
            node.serve(server.named(["stop.a", "stop.b"][site.number()]))
        });
        let mesh = mesh.build().await;
        self.follow(&mesh.node(0), "b").await.unwrap();
        self.follow(&mesh.node(1), "a").await.unwrap();
        mesh
    }

    async fn job(&mut self, cx: &Context) -> Result<(), String> {
        self.follow(cx.node_ref(), cx.dependency::<&'static str>()).await
    }

    /// The time within which a re-entrant cycle fails.
    fn cycle_limit(self) -> Duration {
        secs(if self == Self::Entity { 1 } else { 3 })
    }

    /// Follows the paths at the same time, and returns their errors.
    async fn errors(self, mesh: &Mesh, paths: &[&str], limit: Duration) -> Vec<String> {
        let node = mesh.node(1);
        let start = Instant::now();
        let results = join_all(paths.iter().map(|path| self.follow(&node, path))).await;
        assert!(start.elapsed() < limit, "{self:?}, {paths:?}: {results:?}");
        results.into_iter().filter_map(Result::err).collect()
    }
}

impl Stop for Kind {
    async fn read(&self, cx: &Context, path: String) -> Result<(), String> {
        self.follow(cx.node_ref(), &path).await
    }

    async fn write(&mut self, cx: &Context, path: String) -> Result<(), String> {
        self.follow(cx.node_ref(), &path).await
    }

    async fn linger(&self, ms: u64) {
        sleep(millis(ms)).await;
    }

    async fn try_read(&mut self, cx: &Context, other: String, ms: u64, has_timer: bool) -> bool {
        sleep(PAUSE).await;
        let read = self.client(&cx.node_ref(), &other).read("");
        if has_timer {
            return timeout(millis(ms), read).await.map(Result::unwrap).is_ok();
        }
        match read.timeout(millis(ms)).await {
            Ok(()) => true,
            Err(CallError::Failed(failure)) if failure.reason() == Reason::DeadlineExceeded => false,
            Err(error) => panic!("{error}"),
        }
    }

    async fn relay(&mut self, cx: &Context, next: String, items: Receiver<u8>) -> Result<(), String> {
        sleep(PAUSE).await;
        if next.is_empty() {
            return Ok(());
        }
        self.client(&cx.node_ref(), &next).relay("", items).await.map_err(|error| error.to_string())
    }
}

#[tokio::test(start_paused = true)]
async fn a_nested_read_overtakes_a_write_that_waits_for_its_parent() {
    for kind in KINDS {
        let mesh = kind.start(None).await;
        for paths in
            [&["aa", "A"][..], &["aba", "A"], &["aBa", "A"], &["ababa", "A"], &["ab", "ba", "A", "B"]]
        {
            assert_eq!(kind.errors(&mesh, paths, secs(1)).await, [""; 0], "{kind:?}, {paths:?}");
        }
        mesh.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_causes_no_deadlock() {
    for kind in KINDS {
        for job in ["", "a", "ba"] {
            let mesh = kind.start(Some(job)).await;
            let limit = if job.is_empty() { secs(1) } else { kind.cycle_limit() };
            assert_eq!(kind.errors(&mesh, &["aa", "aba"], limit).await, [""; 0], "{kind:?}, {job:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_cycle_with_a_write_fails_and_is_named() {
    for kind in KINDS {
        let mesh = kind.start(None).await;
        for paths in [&["Aba"][..], &["abA"], &["ABA"], &["AB", "BA"], &["aB", "bA"]] {
            // Until its deadline, a call between two crossing requests can still succeed.
            let limit = if paths.len() > 1 && kind != Kind::Entity { secs(10) } else { kind.cycle_limit() };
            let errors = kind.errors(&mesh, paths, limit).await;
            let is_named = |error: &String| error.contains("-> stop.a") && error.contains("-> stop.b");
            assert!(!errors.is_empty() && errors.iter().all(is_named), "{kind:?}, {paths:?}: {errors:?}");
        }
        mesh.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn crossing_uploads_fail_although_they_have_no_deadline() {
    for kind in KINDS {
        let mesh = kind.start(None).await;
        let node = qmesh::NodeRef::from(&mesh.node(1));
        let upload = async |(first, next)| {
            kind.client(&node, first).relay(next, Receiver::from_stream(stream::pending())).await
        };
        let uploads = join_all([("a", "b"), ("b", "a")].map(upload));
        let results = timeout(secs(31), uploads).await.expect("the cycle ends");
        assert!(format!("{results:?}").contains("in a cycle"), "{kind:?}: {results:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_upload_outlasts_the_timeout_of_a_call_that_crosses_it() {
    let kind = Kind::Plain;
    let mesh = kind.start(None).await;
    let node = qmesh::NodeRef::from(&mesh.node(1));
    let read = kind.client(&node, "a").try_read("b", 5000, false);
    let upload = kind.client(&node, "b").relay("a", Receiver::from_stream(stream::pending()));
    assert_eq!(tokio::join!(read, upload), (Ok(false), Ok(())));
}

#[tokio::test(start_paused = true)]
async fn a_service_leaves_a_cycle_by_its_own_timeout() {
    for kind in [Kind::Plain, Kind::Layered] {
        let mesh = kind.start(None).await;
        let node = qmesh::NodeRef::from(&mesh.node(1));
        for (ms, has_timer) in [(300, false), (5000, false), (300, true), (2000, true), (9000, true)] {
            let impatient = kind.client(&node, "a").try_read("b", ms, has_timer);
            let patient = kind.client(&node, "b").try_read("a", 10_000, false);
            assert_eq!(tokio::join!(impatient, patient), (Ok(false), Ok(true)), "{kind:?}, {ms} ms");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn unrelated_calls_in_both_directions_are_no_cycle() {
    for kind in KINDS {
        let mesh = kind.start(None).await;
        assert_eq!(kind.errors(&mesh, &["Abbbbbbbb", "bA", "ba"], secs(1)).await, [""; 0], "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_nested_read_outside_a_cycle_keeps_its_place() {
    for kind in KINDS {
        let mesh = kind.start(None).await;
        let node = qmesh::NodeRef::from(&mesh.node(1));
        let start = Instant::now();
        let read = async { kind.follow(node.clone(), "ba").await.map(|()| start.elapsed()) };
        let (slow, write, read) =
            tokio::join!(kind.client(&node, "a").linger(500), kind.follow(node.clone(), "A"), read);
        assert_eq!((slow, write), (Ok(()), Ok(())));
        assert!(read.unwrap() > millis(500), "{kind:?}");
    }
}
