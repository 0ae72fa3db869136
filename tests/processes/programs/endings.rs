//! How programs exit: on signals, when their terminal closes, and without a terminal.

use std::{process::Stdio, time::Duration};

use qmesh::Outcome;
use qmesh_test_support::{
    process::{ProcessOutput, STEP_TIMEOUT, signal},
    wait::until,
};
use qmesh_tests::{millis, work::WorkClient};
use tokio::time::sleep;

use super::host::{Host, WORKER};

#[tokio::test]
async fn sigterm_lets_a_running_call_finish() {
    // A `Host` is a temporary directory with this settings file, in which the programs run.
    let host = Host::new("");
    let mut worker = host.start(WORKER, &["--name", "w"], &[]).await;
    let client = host.client("client").await;
    let work: WorkClient = client.client();
    assert_eq!(work.whoami().await.unwrap(), "w");
    let call = work.pause(2000);
    let end = async {
        sleep(millis(500)).await;
        worker.signal("TERM");
        worker.wait_for_stderr("SIGTERM: waiting for open calls").await;
        worker.wait_for_stderr("waiting node=\"w\" what=\"1 call of tests.Work\"").await;
        // `exited` waits for the process to exit, and returns its exit code and output.
        worker.exited().await
    };
    let (result, ProcessOutput { code, stderr: log, .. }) = tokio::join!(call, end);
    assert_eq!((result.unwrap().as_str(), code), ("w", 0), "{log}");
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
        worker.signal("INT");
        worker.wait_for_stderr("SIGINT: waiting for open calls").await;
        worker.signal("TERM");
        worker.exited().await
    };
    let (result, ProcessOutput { code, stderr: log, .. }) = tokio::join!(call, end);
    assert_eq!(code, 130, "{log}");
    assert_eq!(result.unwrap_err().outcome(), Outcome::Unknown, "whether it ran is unknown");
}

#[tokio::test]
async fn a_program_runs_without_a_terminal_and_with_stderr_closed() {
    let host = Host::new("");
    let mut command = host.command("detached", &["--name", "w"], &[]);
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    // Close the reading end of the child's standard error.
    drop(child.stderr.take());
    let address = host.path().join(".qmesh/nodes/w/address");
    // `until` polls the condition, and panics at the timeout.
    until(STEP_TIMEOUT, || address.exists()).await;
    for name in ["HUP", "TERM"] {
        sleep(millis(200)).await;
        signal(child.id().unwrap(), name);
    }
    assert!(child.wait().await.unwrap().success());
    assert!(!address.exists(), "the program did not shut down gracefully");
}

#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "needs `script` of util-linux"]
async fn a_program_exits_with_its_terminal_unless_it_runs_under_nohup() {
    use qmesh_tests::ROLE;

    use crate::BINARY;

    let host = Host::new("");
    for (name, prefix, stays) in [("ends", "", false), ("stays", "nohup ", true)] {
        let line = format!("echo $$ >{name}.id; exec {prefix}'{BINARY}' --name {name}");
        let variables = [("PATH", "/usr/bin:/bin"), ("SHELL", "/bin/sh"), (ROLE, WORKER)];
        let args = ["--quiet", "--command", &line, "/dev/null"];
        let mut terminal = host.program("script", &args, &variables).stdout(Stdio::null()).spawn().unwrap();
        let address = host.path().join(format!(".qmesh/nodes/{name}/address"));
        until(STEP_TIMEOUT, || address.exists()).await;
        terminal.kill().await.unwrap();
        if stays {
            let client = host.client("client").await;
            assert_eq!(client.client::<WorkClient>().whoami().await.unwrap(), name);
            client.shutdown().await;
            let id = std::fs::read_to_string(host.path().join("stays.id")).unwrap();
            signal(id.trim().parse().unwrap(), "TERM");
        }
        until(STEP_TIMEOUT, || !address.exists()).await;
    }
}
