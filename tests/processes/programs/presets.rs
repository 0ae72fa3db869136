//! What the presets promise between real processes over QUIC, once a node's startup grace has passed.

use qmesh::{Outcome, prelude::*};
use qmesh_test_support::process::Subprocess;
use qmesh_tests::{Stalls, millis, secs, watch, work::WorkClient};
use tokio::time::{Instant, sleep};

use super::host::{Host, WORKER};

const QUIC: &str = "quic://127.0.0.1:0";

async fn start(host: &Host, flags: &[&str], config: Config) -> (Subprocess, Node) {
    let worker = host.start(WORKER, &[flags, &["--name=w", "--listen", QUIC]].concat(), &[]).await;
    let identity = Identity::dev(host.path().join(".qmesh")).unwrap();
    let client = Node::builder("client").identity(identity).config(config).listen(QUIC.parse().unwrap());
    let client = client.start().await.unwrap();
    watch::endpoints(&client, "tests.Work", 1).await;
    sleep(secs(8)).await;
    (worker, client)
}

fn knows_worker(client: &Node) -> bool {
    watch::node_names(client).iter().any(|name| name == "w")
}

#[tokio::test]
#[ignore = "slow"]
async fn slow_by_default_a_call_and_its_node_survive_a_pause() {
    let host = Host::new("");
    let (worker, client) = start(&host, &[], Config::default()).await;
    let work: WorkClient = client.client();
    let pause = async {
        sleep(millis(200)).await;
        worker.signal("STOP");
        sleep(secs(3)).await;
        let is_known = knows_worker(&client);
        worker.signal("CONT");
        is_known
    };
    let (reply, is_known) = tokio::join!(work.pause(1000).retries(0), pause);
    assert!(is_known, "the paused node was declared dead");
    assert_eq!(reply.unwrap(), "w");
    client.shutdown().await;
}

#[tokio::test]
#[ignore = "slow"]
async fn slow_the_local_preset_notices_a_kill_within_two_seconds() {
    let host = Host::new("");
    let (worker, client) = start(&host, &["--preset=local"], Config::local()).await;
    let work: WorkClient = client.client();
    work.whoami().await.unwrap();
    let stalls = Stalls::watch();
    let kill = async {
        sleep(millis(200)).await;
        worker.kill().await;
        Instant::now()
    };
    let (reply, killed_at) = tokio::join!(work.pause(9000).retries(0), kill);
    assert_eq!(reply.unwrap_err().outcome(), Outcome::Unknown);
    watch::endpoints(&client, "tests.Work", 0).await;
    let took = killed_at.elapsed();
    assert!(took < secs(2) + stalls.total(), "{took:?}");
    client.shutdown().await;
}
