//! Nodes on tokio's multi-threaded runtime: handlers that block, and `&self` calls that run in parallel.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    thread,
    time::Duration,
};

use futures_util::future::join_all;
use parking_lot::{Mutex, RwLock};
use qmesh::{Authority, Outcome, prelude::*};
use tokio::{
    runtime::{Builder, Runtime},
    time::{sleep, timeout},
};

/// The time after which a call counts as stalled.
const STALLED: Duration = Duration::from_secs(20);
const WORKERS: usize = 2;

#[qmesh::service(name = "tests.Work")]
trait Work {
    /// Occupies its thread for a millisecond, and then for as long as the test holds the gate.
    async fn shared(&self, number: u32) -> u32;
    /// Like `shared`, and returns how many calls started before it.
    async fn exclusive(&mut self) -> usize;
    async fn quick(&mut self);
    #[oneway]
    async fn note(&self, number: u32);
    /// An endless stream of numbered items of 1 KiB.
    async fn pages(&self) -> Receiver<(usize, String)>;
}

#[qmesh::service(name = "tests.Ping")]
trait Ping {
    async fn ping(&self);
}

/// What the handlers did. It outlives the service's restarts.
#[derive(Default)]
struct Log {
    gate: RwLock<()>,
    started: Mutex<Vec<u32>>,
    running: AtomicUsize,
    most_running: AtomicUsize,
    pages: AtomicUsize,
}

struct Worker(Arc<Log>);

struct Pinger;

/// A serving node and a calling node, each on its own runtime.
struct Pair {
    log: Arc<Log>,
    serving: Node,
    calling: Node,
    runtimes: [Runtime; 2],
}

/// The argument for which `shared` panics.
const PANICS: u32 = u32::MAX;

impl Log {
    fn run(&self, number: u32) {
        self.started.lock().push(number);
        self.most_running.fetch_max(self.running.fetch_add(1, SeqCst) + 1, SeqCst);
        thread::sleep(Duration::from_millis(1));
        drop(self.gate.read());
        self.running.fetch_sub(1, SeqCst);
    }

    async fn wait_until_running(&self, count: usize) {
        let running = async {
            while self.running.load(SeqCst) < count {
                sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(STALLED, running).await.expect("the handlers start");
    }
}

impl Work for Worker {
    async fn shared(&self, number: u32) -> u32 {
        self.0.run(number);
        if number == PANICS {
            // Unlike `panic!`, this prints nothing.
            std::panic::resume_unwind(Box::new("on purpose"));
        }
        number
    }

    async fn exclusive(&mut self) -> usize {
        assert_eq!(self.0.running.load(SeqCst), 0, "a `&mut self` call runs alone");
        let before = self.0.started.lock().len();
        self.0.run(0);
        before
    }

    async fn quick(&mut self) {}

    async fn note(&self, number: u32) {
        self.0.run(number);
    }

    async fn pages(&self) -> Receiver<(usize, String)> {
        let log = Arc::clone(&self.0);
        Receiver::of(std::iter::repeat_with(move || (log.pages.fetch_add(1, SeqCst), "x".repeat(1024))))
    }
}

impl Ping for Pinger {
    async fn ping(&self) {}
}

impl Pair {
    fn over(address: impl Fn(&str) -> String) -> Self {
        Self::start(address, false)
    }

    fn start(address: impl Fn(&str) -> String, is_sequential: bool) -> Self {
        let runtime = || Builder::new_multi_thread().worker_threads(WORKERS).enable_all().build().unwrap();
        let (runtimes, log) = ([runtime(), runtime()], Arc::<Log>::default());
        let identity = Identity::issued_by(&Authority::ephemeral("test").unwrap());
        let node = |name| {
            let mut config = Config::default();
            config.call_timeout = 3 * STALLED;
            Node::builder(name)
                .identity(identity.clone())
                .config(config)
                .listen(address(name).parse::<Address>().unwrap())
        };
        let shared_log = Arc::clone(&log);
        let work = WorkServer::new(move || Worker(Arc::clone(&shared_log)));
        let serving = node("serving")
            .serve(if is_sequential { work.sequential() } else { work })
            .serve(PingServer::new(|| Pinger));
        let serving = runtimes[0].block_on(serving.start()).unwrap();
        let calling =
            runtimes[1].block_on(node("calling").seed(serving.addresses()[0].clone()).start()).unwrap();
        Self { log, serving, calling, runtimes }
    }

    fn over_quic() -> Self {
        Self::over(|_| "quic://127.0.0.1:0".to_owned())
    }

    fn run(&self, test: impl Future<Output = ()>) {
        self.runtimes[1].block_on(test);
    }

    /// Makes concurrent calls until the service runs them on all threads, and clears the log.
    async fn make_parallel(&self, work: &WorkClient) {
        for _ in 0..10 {
            for (number, result) in (0..).zip(join_all((0..16).map(|number| work.shared(number))).await) {
                assert_eq!(result.unwrap(), number);
            }
        }
        assert_eq!(self.log.most_running.swap(0, SeqCst), WORKERS);
        self.log.started.lock().clear();
    }

    /// Calls another service of the serving node while `blocked` handlers of `calls` block their threads.
    async fn ping_while_blocked<T>(&self, blocked: usize, calls: impl Future<Output = T>) -> T {
        let gate = self.log.gate.write();
        let ping = async move {
            self.log.wait_until_running(blocked).await;
            let ping = self.calling.client::<PingClient>();
            timeout(STALLED, ping.ping()).await.expect("the session is not stalled").unwrap();
            drop(gate);
        };
        tokio::join!(calls, ping).0
    }

    fn assert_blocking_stalls_no_session(&self) {
        self.run(async {
            let work: WorkClient = self.calling.client();
            for _ in 0..10 {
                // The reply to `quick` wakes the channel from the thread that then blocks.
                let calls = async { tokio::join!(work.quick(), work.exclusive()) };
                let (quick, exclusive) = self.ping_while_blocked(1, calls).await;
                quick.and(exclusive).unwrap();
            }
        });
    }
}

#[test]
fn a_blocking_handler_stalls_no_session_over_quic() {
    Pair::over_quic().assert_blocking_stalls_no_session();
}

#[cfg(unix)]
#[test]
fn a_blocking_handler_stalls_no_session_over_a_unix_socket() {
    let directory = tempfile::tempdir().unwrap();
    Pair::over(|name| format!("unix://{}/{name}.sock", directory.path().display()))
        .assert_blocking_stalls_no_session();
}

#[test]
fn slow_shared_calls_use_all_cores_and_leave_the_workers_free() {
    let pair = Pair::over_quic();
    pair.run(async {
        let work: WorkClient = pair.calling.client();
        pair.make_parallel(&work).await;
        let calls = join_all((0..16).map(|number| work.shared(number)));
        assert!(pair.ping_while_blocked(WORKERS, calls).await.iter().all(Result::is_ok));
    });
}

#[test]
fn an_exclusive_call_waits_for_all_earlier_parallel_calls() {
    let pair = Pair::over_quic();
    pair.run(async {
        let work: WorkClient = pair.calling.client();
        pair.make_parallel(&work).await;
        let earlier = join_all((0..20).map(|number| work.shared(number)));
        let (earlier, exclusive) = tokio::join!(biased; earlier, work.exclusive());
        assert!(earlier.iter().all(Result::is_ok));
        assert_eq!(exclusive.unwrap(), 20);
    });
}

#[test]
fn pinned_calls_and_one_way_sends_stay_in_order_on_a_parallel_service() {
    let pair = Pair::over_quic();
    pair.run(async {
        for node in [&pair.calling, &pair.serving] {
            let work: WorkClient = node.client();
            pair.make_parallel(&work).await;
            for number in 0..20 {
                work.note(number).await.unwrap();
            }
            let pinned = work.pinned();
            assert!(join_all((20..40).map(|number| pinned.shared(number))).await.iter().all(Result::is_ok));
            assert_eq!(*pair.log.started.lock(), (0..40).collect::<Vec<_>>());
            assert_eq!(pair.log.most_running.load(SeqCst), 1);
        }
    });
}

#[test]
fn a_stalled_receiver_stops_its_sender_and_then_gets_all_items_in_order() {
    let pair = Pair::over_quic();
    pair.run(async {
        let work: WorkClient = pair.calling.client();
        let mut pages = work.pages().await.unwrap();
        let mut sent = 0;
        while sent == 0 || sent != pair.log.pages.load(SeqCst) {
            sent = pair.log.pages.load(SeqCst);
            assert!(sent < 64 << 10, "{sent} KiB were sent to a receiver that does not read");
            sleep(Duration::from_millis(200)).await;
        }
        work.quick().await.unwrap();
        for expected in 0..sent + 1000 {
            assert_eq!(pages.recv().await.unwrap().unwrap().0, expected);
        }
    });
}

#[test]
fn a_sequential_service_runs_one_handler_at_a_time() {
    let pair = Pair::start(|_| "quic://127.0.0.1:0".to_owned(), true);
    pair.run(async {
        let work: WorkClient = pair.calling.client();
        for _ in 0..10 {
            assert!(join_all((0..16).map(|number| work.shared(number))).await.iter().all(Result::is_ok));
        }
        assert_eq!(pair.log.most_running.load(SeqCst), 1);
    });
}

#[test]
fn calls_that_wait_for_a_thread_survive_a_panic() {
    let pair = Pair::over_quic();
    pair.run(async {
        let work: WorkClient = pair.calling.client();
        pair.make_parallel(&work).await;
        let numbers: Vec<u32> = (0..5).chain([PANICS]).chain(5..25).collect();
        let results = join_all(numbers.iter().map(|number| work.shared(*number))).await;
        for (number, result) in numbers.iter().zip(results) {
            match *number {
                PANICS => assert_eq!(result.unwrap_err().outcome(), Outcome::Unknown),
                number => assert_eq!(result.unwrap(), number),
            }
        }
        let mut started = pair.log.started.lock().clone();
        started.sort_unstable();
        assert_eq!(started, (0..25).chain([PANICS]).collect::<Vec<_>>(), "each call runs once");
    });
}
