//! Real processes on PostgreSQL, under `kill -9`, SIGSTOP, a partition, database crashes and a full disk.

use std::{
    env,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use qmesh::prelude::*;
use qmesh_durable_tests::{broken::Defect, services::CounterClient};
use qmesh_test_support::{postgres::Server, process::Subprocess, small_disk::SmallDisk};
use tempfile::TempDir;
use tokio::{
    process::Command,
    task::spawn_blocking,
    time::{sleep, timeout},
};

use crate::{histories::Callers, orders, transfers};

/// The side of each server. The two sides share the database but never meet, so each owns all keys.
const SIDES: [usize; 3] = [0, 0, 1];

struct Cluster {
    servers: Vec<Subprocess>,
    /// One on each side.
    callers: Vec<Node>,
    /// Whether callers use the second side.
    is_partitioned: Arc<AtomicBool>,
    defect: Option<Defect>,
    has_orders: bool,
    disk: SmallDisk,
    database: Arc<Server>,
    directories: [TempDir; 2],
}

impl Cluster {
    async fn start(defect: Option<Defect>) -> Self {
        Self::start_with(defect, false).await
    }

    async fn start_with(defect: Option<Defect>, has_orders: bool) -> Self {
        let database = Server::start();
        let disk = SmallDisk::mount(database.file("disk"));
        let tables = disk.path().join("tables").display().to_string();
        database.sql(&format!("COPY (SELECT WHERE false) TO PROGRAM 'mkdir {tables}'"));
        database.sql(&format!("CREATE TABLESPACE small LOCATION '{tables}'"));
        // With these settings, a crash loses the last ten seconds unless the store insists on a sync.
        let lossy = "synchronous_commit = off\nwal_writer_delay = 10s";
        // The journals of 10,000 orders need more than the small disk.
        let tablespace = if has_orders { "''" } else { "small" };
        database.configure(&format!("default_tablespace = {tablespace}\n{lossy}"));
        database.restart();
        let (database, directories) = (Arc::new(database), [(); 2].map(|()| tempfile::tempdir().unwrap()));
        let (servers, mut callers, is_partitioned) = (Vec::new(), Vec::new(), Arc::default());
        // The sides have one CA, since a store refuses a second mesh.
        Identity::dev(directories[0].path()).unwrap();
        let [first, second] = directories.each_ref().map(|it| it.path().join("authority"));
        std::os::unix::fs::symlink(first, second).unwrap();
        for directory in &directories {
            let node = Node::builder("caller").identity(Identity::dev(directory.path()).unwrap());
            callers.push(node.start().await.unwrap());
        }
        let mut cluster =
            Self { servers, callers, is_partitioned, defect, has_orders, disk, database, directories };
        cluster.servers = (0..SIDES.len()).map(|number| cluster.spawn(number)).collect();
        for caller in &cluster.callers {
            caller
                .client::<CounterClient>()
                .by_key("up")
                .add()
                .timeout(Duration::from_secs(60))
                .await
                .unwrap();
        }
        cluster
    }

    fn spawn(&self, number: usize) -> Subprocess {
        let mut command = Command::new(env!("CARGO_BIN_EXE_durable-node"));
        command.args(["--name", &format!("server-{number}"), "--state-store", &self.database.url()]);
        command.env("RUST_LOG", "error").arg("--data-dir").arg(self.directories[SIDES[number]].path());
        command.envs(self.has_orders.then_some(("ORDERS", "1")));
        Subprocess::start(command.env("DEFECT", self.defect.map(|it| format!("{it:?}")).unwrap_or_default()))
    }

    /// Injects each kind of fault once. It takes about half a minute.
    async fn inject_faults(&mut self) {
        let wait = |seconds| sleep(Duration::from_secs(seconds));
        for number in 0..2 {
            wait(2).await;
            self.servers.remove(number).kill().await;
            self.servers.insert(number, self.spawn(number));
            wait(2).await;
            self.servers[number].signal("STOP");
            wait(4).await;
            self.servers[number].signal("CONT");
            let database = Arc::clone(&self.database);
            spawn_blocking(move || database.restart()).await.unwrap();
        }
        self.is_partitioned.store(true, SeqCst);
        wait(4).await;
        self.is_partitioned.store(false, SeqCst);
        let _filler = self.disk.fill();
        wait(4).await;
    }

    async fn history(defect: Option<Defect>) -> Result<usize, String> {
        let (mut cluster, mut callers) = (Self::start(defect).await, Callers::default());
        for (seed, side) in (0..).zip([0, 0, 0, 0, 1, 1]) {
            let (node, is_partitioned) = (cluster.callers[side].clone(), Arc::clone(&cluster.is_partitioned));
            callers.add(seed, move || (side == 0 || is_partitioned.load(SeqCst)).then(|| node.clone()));
        }
        cluster.inject_faults().await;
        callers.check(&cluster.callers[0]).await
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and root; .ci/run runs it"]
async fn histories_on_postgres_are_linearizable_only_with_the_gate_and_the_fence() {
    let (whole, no_gate, no_fence) = tokio::join!(
        Cluster::history(None),
        Cluster::history(Some(Defect::NoGate)),
        Cluster::history(Some(Defect::NoFence))
    );
    assert!(whole.as_ref().is_ok_and(|responses| *responses > 200), "{whole:?}");
    assert!(no_gate.is_err() && no_fence.is_err(), "{no_gate:?}, {no_fence:?}");
}

#[tokio::test]
#[ignore = "needs PostgreSQL and root; .ci/run runs it"]
async fn each_transfer_on_postgres_takes_effect_once() {
    let count = env::var("QMESH_TRANSFERS").map_or(3000, |count| count.parse().unwrap());
    let mut cluster = Cluster::start(None).await;
    // One transfer in fifty goes to the other side. The pause spreads the transfers over at least 20 s.
    let nodes = (0..50).map(|index| cluster.callers[usize::from(index == 49)].clone()).collect();
    let making = tokio::spawn(transfers::make(
        nodes,
        1,
        count,
        Duration::from_secs(20 * 64) / u32::try_from(count).unwrap(),
    ));
    while !making.is_finished() {
        cluster.inject_faults().await;
    }
    transfers::check(&cluster.callers[0], &making.await.unwrap()).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL and root; .ci/run runs it"]
async fn order_workflows_on_postgres_end_with_stock_and_money_balanced() {
    let count = env::var("QMESH_RUNS").map_or(300, |count| count.parse().unwrap());
    let mut cluster = Cluster::start_with(None, true).await;
    orders::open_accounts(&cluster.callers[0]).await;
    let mut placing = tokio::spawn(orders::place(cluster.callers.clone(), count));
    let ends = loop {
        cluster.inject_faults().await;
        // The last runs of the short form end in this time, which saves another round.
        if let Ok(ends) = timeout(Duration::from_secs(10), &mut placing).await {
            break ends.unwrap();
        }
    };
    let identity = Identity::dev(cluster.directories[0].path()).unwrap();
    orders::check(&cluster.callers[0], &identity, ends).await;
}
