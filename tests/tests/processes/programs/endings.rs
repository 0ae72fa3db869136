//! How programs end: by signals, with their terminal, and without one.

use std::{process::Stdio, time::Duration};

use qmesh::Outcome;
use qmesh_tests::{ROLE, millis, work::WorkClient};
use tokio::time::{Instant, sleep};

use super::host::{Host, WORKER};
use crate::BINARY;

/// Waits until a file is there, or is gone.
async fn wait_for(file: &std::path::Path, there: bool) {
    let end = Instant::now() + Duration::from_secs(60);
    while file.exists() != there {
        assert!(Instant::now() < end, "{} is there: {}", file.display(), !there);
        sleep(millis(20)).await;
    }
}

#[tokio::test]
async fn sigterm_lets_a_running_call_finish() {
    let host = Host::new("");
    let mut worker = host.start(WORKER, &["--name", "w"], &[]).await;
    let client = host.client("client").await;
    let work: WorkClient = client.client();
    assert_eq!(work.whoami().await.unwrap(), "w");
    let call = work.pause(2000);
    let end = async {
        sleep(millis(500)).await;
        worker.signal("TERM").await;
        worker.logs("SIGTERM: waiting for open calls").await;
        worker.logs("waiting node=\"w\" what=\"1 call of tests.Work\"").await;
        worker.ended().await
    };
    let (answer, (code, log)) = tokio::join!(call, end);
    assert_eq!((answer.unwrap().as_str(), code), ("w", 0), "{log}");
    client.shutdown().await;
}

#[tokio::test]
async fn a_second_signal_ends_a_program_at_once() {
    let host = Host::new("");
    let mut worker = host.start(WORKER, &[], &[]).await;
    let client = host.client("client").await;
    let work: WorkClient = client.client();
    work.whoami().await.unwrap();
    let call = work.pause(50_000).timeout(Duration::from_secs(50)).retries(0);
    let end = async {
        sleep(millis(500)).await;
        worker.signal("INT").await;
        worker.logs("SIGINT: waiting for open calls").await;
        worker.signal("TERM").await;
        worker.ended().await
    };
    let (answer, (code, log)) = tokio::join!(call, end);
    assert_eq!(code, 130, "{log}");
    assert_eq!(answer.unwrap_err().outcome(), Outcome::Unknown, "whether it ran is unknown");
}

#[tokio::test]
async fn a_program_needs_no_terminal_and_no_reader() {
    let host = Host::new("");
    let mut command =
        host.program("setsid", &[BINARY, "--name", "w"], &[("PATH", "/usr/bin:/bin"), (ROLE, WORKER)]);
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    // Nobody reads what it writes.
    drop(child.stderr.take());
    let address = host.path().join(".qmesh/nodes/w/address");
    wait_for(&address, true).await;
    let id = child.id().unwrap().to_string();
    for signal in ["-HUP", "-TERM"] {
        sleep(millis(200)).await;
        assert!(std::process::Command::new("kill").args([signal, &id]).status().unwrap().success());
    }
    assert!(child.wait().await.unwrap().success());
    assert!(!address.exists(), "it ended in order");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_program_ends_with_its_terminal_unless_it_is_told_to_stay() {
    let host = Host::new("");
    for (name, prefix, stays) in [("ends", "", false), ("stays", "nohup ", true)] {
        let line = format!("echo $$ >{name}.id; exec {prefix}{BINARY} --name {name}");
        let variables = [("PATH", "/usr/bin:/bin"), ("SHELL", "/bin/sh"), (ROLE, WORKER)];
        let args = ["--quiet", "--command", &line, "/dev/null"];
        let mut terminal = host.program("script", &args, &variables).stdout(Stdio::null()).spawn().unwrap();
        let address = host.path().join(format!(".qmesh/nodes/{name}/address"));
        wait_for(&address, true).await;
        terminal.kill().await.unwrap();
        if stays {
            let client = host.client("client").await;
            assert_eq!(client.client::<WorkClient>().whoami().await.unwrap(), name);
            client.shutdown().await;
            let id = std::fs::read_to_string(host.path().join("stays.id")).unwrap();
            assert!(std::process::Command::new("kill").arg(id.trim()).status().unwrap().success());
        }
        wait_for(&address, false).await;
    }
}
