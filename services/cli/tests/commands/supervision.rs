//! `qmesh expose … -- COMMAND`. The command is a shell script, and the test listens in its place.

use std::{fs, process::Stdio};

use qmesh_test_support::{
    process::{self, STEP_TIMEOUT},
    wait::within,
};
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::{Value, json};
use tokio::{io::AsyncWriteExt as _, net::TcpSocket};

use crate::{
    host::{Host, Subprocess},
    http_services::{OK, accept, get, port_of, read_until, reserve},
};

/// Records its own pid and a child's pid. Both ignore SIGTERM.
const STUBBORN: &str = "trap '' TERM; sleep 300 & echo $$ $! >> pids; wait";

/// Starts the node as a terminal would: as the leader of a process group.
async fn expose(host: &Host, scheme: &str, socket: &TcpSocket, script: &str) -> Subprocess {
    let url = format!("{scheme}://{}", socket.local_addr().unwrap());
    let mut command = host.command(&["expose", &url, "--as=web", "-ojson", "--", "sh", "-c", script]);
    command
        .env("RUST_LOG", "warn,qmesh::run=info,qmesh::cli=info")
        .env("QMESH_POSTGRES", "secret")
        .env("OTHER", "kept");
    let mut node = Subprocess::start(command.process_group(0).stderr(Stdio::piped()));
    let summary: Value = serde_json::from_str(&node.read_line().await.unwrap()).unwrap();
    assert_eq!(summary["services"], json!(["web"]));
    node
}

pub(crate) fn signal_group(node: &Subprocess, signal: Signal) {
    kill_process_group(Pid::from_raw(node.id().cast_signed()).unwrap(), signal).unwrap();
}

/// Waits for the process ids of a run of the script, counted from 0.
pub(crate) async fn pids(host: &Host, run: usize) -> Vec<u32> {
    let read = || fs::read_to_string(host.path().join("pids")).unwrap_or_default();
    within(STEP_TIMEOUT, "the script runs", || read().matches('\n').count() > run).await;
    read().lines().nth(run).unwrap().split(' ').map(|id| id.parse().unwrap()).collect()
}

pub(crate) fn runs(pid: &u32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
}

#[tokio::test]
async fn a_server_is_listed_when_ready_and_ctrl_c_stops_it_only_after_the_drain() {
    let (host, socket) = (Host::new(), reserve());
    let script = "trap 'wait; echo terminated; exit' TERM; echo has $PORT/$QMESH_POSTGRES/$OTHER; \
                  sleep 300 & echo $$ $! >> pids; wait";
    let mut node = expose(&host, "http", &socket, script).await;
    node.wait_for_stderr(&format!("has {}//kept", socket.local_addr().unwrap().port())).await;
    let pids = pids(&host, 0).await;
    let listed = host.eventually(&["services"], |all| all[0]["warming"] == json!(["web"])).await;
    assert_eq!(listed[0]["nodes"], json!([]));

    let server = socket.listen(128).unwrap();
    let mut forwarder = host.start(&["forward", "web"]).await;
    let mut client = get(&port_of(&mut forwarder).await, "/").await;
    let (mut request, _) = accept(&server).await;
    signal_group(&node, Signal::INT);
    node.wait_for_stderr("SIGINT").await;
    host.eventually(&["services", "--node", "forward"], |all| all[0]["nodes"] != json!(["web"])).await;
    assert!(pids.iter().all(runs));
    request.write_all(OK).await.unwrap();
    read_until(&mut client, "done").await;

    let run = node.exited().await;
    assert!(run.code == 0 && run.stdout.is_empty() && run.stderr.contains("terminated"), "{run:?}");
    assert!(!pids.iter().any(runs));
}

#[tokio::test]
async fn no_process_outlives_a_crash_of_the_server_or_a_kill_of_the_nodes_group() {
    let (host, socket) = (Host::new(), reserve());
    let mut node = expose(&host, "tcp", &socket, STUBBORN).await;
    let first = pids(&host, 0).await;
    process::signal(first[0], "KILL");
    node.wait_for_stderr("the server has ended").await;
    node.wait_for_stderr("the server has started").await;
    let second = pids(&host, 1).await;
    assert!(!first.iter().any(runs) && second.iter().all(runs));
    signal_group(&node, Signal::KILL);
    within(STEP_TIMEOUT, "the server ends", || !second.iter().any(runs)).await;
}

#[tokio::test]
async fn a_second_signal_kills_a_server_that_ignores_sigterm() {
    let (host, socket) = (Host::new(), reserve());
    let mut node = expose(&host, "http", &socket, STUBBORN).await;
    let pids = pids(&host, 0).await;
    node.signal("TERM");
    node.wait_for_stderr("stopping the server").await;
    node.signal("INT");
    assert_eq!(node.exited().await.code, 130);
    assert!(!pids.iter().any(runs));
}

#[tokio::test]
async fn a_crash_loop_shows_in_the_log_and_in_doctor() {
    let (host, socket) = (Host::new(), reserve());
    let mut node = expose(&host, "http", &socket, "exit 7").await;
    assert!(node.wait_for_stderr("crash loop").await.contains("exit status: 7"));
    host.eventually_with_code(&["doctor"], |found| found.to_string().contains("web is in a crash loop"))
        .await;
    node.signal("TERM");
    assert_eq!(node.exited().await.code, 0);
}

#[tokio::test]
async fn nothing_runs_if_the_address_the_program_or_the_node_is_unusable() {
    let (host, free, taken) = (Host::new(), reserve(), reserve().listen(8).unwrap());
    let [free, taken] = [free.local_addr(), taken.local_addr()].map(|it| format!("http://{}", it.unwrap()));
    let path = host.path().join("socket");
    let _unix = tokio::net::UnixListener::bind(&path).unwrap();
    for (args, expected) in [
        (&[&taken, "--", "touch", "ran"] as &[&str], "already listens"),
        (&[path.to_str().unwrap(), "--", "touch", "ran"], "already listens"),
        (&[&free, "--", "./missing"], "cannot start ./missing"),
        (&[&free, "--authorize", "missing.toml", "--", "touch", "ran"], "missing.toml"),
        (&["--", "touch", "ran"], "address is missing"),
    ] {
        let run = host.run(&[&["expose", "--as", "web"], args].concat()).await;
        assert!(run.code == 2 && run.stdout.is_empty() && run.stderr.contains(expected), "{args:?}: {run:?}");
        assert!(!host.path().join("ran").exists());
    }
}
