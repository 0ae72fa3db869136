//! What a newcomer sees: the application first, and advice instead of repeated complaints.

use std::process::Stdio;

use tokio::net::TcpListener;

use crate::host::{Host, Subprocess, json_lines, names};

/// Starts a node with the default log filter.
fn start(host: &Host, args: &[&str], variables: &[(&str, &str)]) -> Subprocess {
    let mut command = host.command(args);
    command.env_remove("RUST_LOG").envs(variables.iter().copied());
    Subprocess::start(command.stdin(Stdio::null()).stderr(Stdio::piped()))
}

/// The output of a command, without the line that sums up the folded services.
async fn unfolded_rows(host: &Host, command: &str) -> String {
    host.run(&[command]).await.stdout.split_inclusive('\n').filter(|line| !line.starts_with("+ ")).collect()
}

async fn stop_and_read_log(node: Subprocess) -> String {
    node.signal("TERM");
    node.exited().await.stderr
}

#[tokio::test]
async fn the_log_and_the_tables_fold_every_internal_service_and_json_has_them() {
    let host = Host::new();
    let mut dev = start(&host, &["dev", "--no-mdns", "--mailboxes"], &[]);
    dev.wait_for_stdout("Each data directory starts a mesh of its own").await;
    let mut internal = names(&host.json(&["services"]).await, "name");
    internal.retain(|name| name != "clock.Clock" && name != "echo.Echo");
    assert!(internal.len() > 15, "{internal:?}");
    let mentions = |text: &str| internal.iter().filter(|name| text.contains(*name)).count();
    for command in ["services", "tree", "events", "nodes"] {
        let table = unfolded_rows(&host, command).await;
        assert!(table.contains("echo.Echo") && mentions(&table) == 0, "{table}");
        assert_eq!(mentions(&host.run(&[command, "-o", "json"]).await.stdout), internal.len(), "{command}");
        if command != "nodes" {
            assert_eq!(
                mentions(&host.run(&[command, "--internal"]).await.stdout),
                internal.len(),
                "{command}"
            );
        }
    }
    assert_eq!(mentions(&host.run(&["services"]).await.stdout), internal.len(), "scripts find the names");
    let log = stop_and_read_log(dev).await;
    assert!(log.contains("echo.Echo") && mentions(&log) == 0, "{log}");
}

#[tokio::test]
async fn a_json_log_and_a_debug_log_have_the_start_of_internal_services() {
    let host = Host::new();
    for flags in [["--log-format", "json"], ["--log", "qmesh::event=debug"]] {
        let mut node = start(&host, &["topic", "serve", flags[0], flags[1]], &[]);
        let line = node.wait_for_stderr("topics.Inspect").await;
        if flags[1] == "json" {
            assert_eq!(json_lines(&line).pop().unwrap()["fields"]["internal"], true);
        }
        node.kill().await;
    }
}

#[tokio::test]
async fn an_internal_service_that_fails_is_not_folded() {
    let host = Host::new();
    let folder = host.path().join(".qmesh/nodes/dev");
    std::fs::create_dir_all(&folder).unwrap();
    std::fs::write(folder.join("state-replica.MapOwner.db"), "no database").unwrap();
    let mut dev = start(&host, &["dev", "--no-mdns"], &[]);
    dev.wait_for_stderr("replica.MapOwner").await;
    host.eventually(&["nodes"], |nodes| nodes[0]["state"] == "ready").await;
    for command in ["services", "tree"] {
        let table = unfolded_rows(&host, command).await;
        assert!(table.contains("replica.MapOwner") && !table.contains("replica.Documents"), "{table}");
    }
}

#[tokio::test]
async fn dev_names_the_flag_that_serves_mailboxes() {
    let host = Host::new();
    let mut dev = start(&host, &["dev", "--no-mdns", "--no-replicas"], &[]);
    dev.wait_for_stdout("--mailboxes").await;
    assert_eq!(names(&host.json(&["services"]).await, "name"), ["clock.Clock", "echo.Echo"]);
    stop_and_read_log(dev).await;
    let _dev = host.start(&["dev", "--no-mdns", "--no-replicas", "--mailboxes"]).await;
    host.json(&["mailbox", "send", "bob", "hello"]).await;
    assert_eq!(host.run(&["mailbox", "fetch", "bob", "--as", "bob", "--raw"]).await.stdout, "hello");
}

#[tokio::test]
async fn the_programs_of_up_do_not_repeat_its_events() {
    let host = Host::new();
    let procfile = format!("echo: '{}' serve echo.Echo", env!("CARGO_BIN_EXE_qmesh"));
    std::fs::write(host.path().join("Procfile"), procfile).unwrap();
    let mut up = start(&host, &["up", "--no-mailboxes", "--no-replicas"], &[]);
    up.wait_for_stderr("joined").await;
    up.signal("TERM");
    let output = up.exited().await.stdout;
    assert!(output.contains("service_ready") && !output.contains("session_up"), "{output}");
}

#[tokio::test]
async fn a_host_with_a_mesh_of_its_own_is_told_to_join_its_seed() {
    let [first, second] = [Host::new(), Host::new()];
    let seed = first.plain_dev().await;
    let mut stranger = start(&second, &["serve", "echo.Echo", "--seed", seed.url()], &[]);
    let line = stranger.wait_for_stderr("seed_silent").await;
    assert!(line.contains("our authority") && line.contains("`qmesh join TOKEN`"), "{line}");
}

#[tokio::test]
async fn a_receiver_that_takes_no_metrics_is_reported_once_with_the_remedy() {
    let host = Host::new();
    let receiver = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", receiver.local_addr().unwrap());
    // With this timeout, each export makes only one attempt.
    let variables = [
        ("OTEL_EXPORTER_OTLP_METRICS_ENDPOINT", endpoint.as_str()),
        ("OTEL_EXPORTER_OTLP_TIMEOUT", "50"),
        ("OTEL_METRIC_EXPORT_INTERVAL", "50"),
    ];
    let mut node = start(&host, &["serve", "echo.Echo"], &variables);
    node.wait_for_stdout("is running").await;
    for _export in 0..6 {
        receiver.accept().await.unwrap();
    }
    drop(receiver);
    let log = stop_and_read_log(node).await;
    assert_eq!(log.matches("OTEL_METRICS_EXPORTER=none").count(), 1, "{log}");
    assert!(log.matches("OTLP export").count() <= 1, "{log}");
    assert!(log.contains("the last telemetry could not be sent"), "{log}");
}
