//! Entities in Python and Node.js, whose workers are killed in mid-turn.

use std::{env, path::Path, time::Duration};

use qmesh::prelude::*;
use qmesh_durable_tests::{account, services::ListClient};
use qmesh_store::Configured;
use qmesh_test_support::process::{Subprocess, signal};
use tokio::{process::Command, time::sleep};

use crate::{histories::Callers, transfers};

const NAME: &str = "workers";

/// Starts the program in the variable, such as `python entities.py`.
fn spawn(variable: &str, data_dir: &Path) -> Subprocess {
    let line =
        env::var(variable).unwrap_or_else(|_| panic!("{variable} is not set; `.ci/run histories` sets it"));
    let mut command = Command::new("sh");
    command.args(["-c", &format!("exec {line}")]).env("QMESH_DATA_DIR", data_dir);
    Subprocess::start(command.env("QMESH_NAME", NAME).env("QMESH_LOG", "error"))
}

fn kill_node(data_dir: &Path) {
    let endpoint = std::fs::read(data_dir.join("nodes").join(NAME).join("host.json")).unwrap();
    let endpoint: serde_json::Value = serde_json::from_slice(&endpoint).unwrap();
    signal(endpoint["pid"].as_u64().unwrap().try_into().unwrap(), "KILL");
}

async fn kill_workers(variable: &str) {
    let directory = tempfile::tempdir().unwrap();
    let identity = Identity::dev(directory.path()).unwrap();
    let caller = Node::builder("caller").identity(identity.clone()).start().await.unwrap();
    let mut workers = Vec::from_iter((0..3).map(|_| spawn(variable, directory.path())));
    let is_up = async || {
        caller.client::<ListClient>().by_key("up").read().timeout(Duration::from_secs(60)).await.unwrap()
    };
    is_up().await;

    let mut callers = Callers::default();
    for seed in 0..6 {
        let node = caller.clone();
        callers.add(seed, move || Some(node.clone()));
    }
    let making = tokio::spawn(transfers::make(vec![caller.clone()], 1, 640, Duration::from_secs(1)));
    for round in 0..env::var("QMESH_KILLS").map_or(12, |count| count.parse().unwrap()) {
        sleep(Duration::from_secs(1)).await;
        if round % 12 == 6 {
            is_up().await;
            kill_node(directory.path());
        }
        workers.remove(0).kill().await;
        workers.push(spawn(variable, directory.path()));
    }
    let ledgers = making.await.unwrap();
    let responses = callers.check(&caller).await.unwrap();
    assert!(responses > 100, "{responses}");
    transfers::check(&caller, &ledgers).await;

    // A Rust program then opens the same accounts.
    workers.iter().for_each(|worker| worker.signal("TERM"));
    for worker in workers {
        worker.wait_for_exit().await;
    }
    let rust =
        Node::builder(NAME).identity(identity).serve(account::server(Configured)).start().await.unwrap();
    transfers::check(&rust, &ledgers).await;
}

#[tokio::test]
#[ignore = "needs the Python package; .ci/run runs it"]
async fn histories_of_python_workers_are_linearizable_and_each_transfer_takes_effect_once() {
    kill_workers("PYTHON_WORKER").await;
}

#[tokio::test]
#[ignore = "needs the Node.js package; .ci/run runs it"]
async fn histories_of_node_workers_are_linearizable_and_each_transfer_takes_effect_once() {
    kill_workers("NODE_WORKER").await;
}
