//! A backup is complete or fails, and a restore brings back the state of the policy.

use std::fs;

use qmesh_test_support::postgres::Server;
use serde_json::{Value, json};

use crate::{
    host::{Host, NodeProcess, ProcessOutput},
    policy::two_versions,
};

const EXPIRED_FAULT: &str =
    "[[fault]]\ncalls = \"echo.Echo/say\"\npercent = 100\noutcome = \"not_executed\"\nfor = \"3s\"\n";

async fn stop(node: NodeProcess) {
    node.signal("TERM");
    node.exited().await;
}

#[track_caller]
fn assert_names(run: &ProcessOutput, text: &str) {
    let said = Vec::from_iter(run.stderr.split_whitespace()).join(" ");
    assert!(run.code != 0 && said.contains(text), "{run:?}");
}

async fn start_maps(host: &Host) -> NodeProcess {
    let maps = host.start(&["map", "serve", "--name", "maps"]).await;
    host.eventually(&["map", "set", "flags", "beta", "1"], |_| true).await;
    maps
}

async fn wait_for_nodes(host: &Host, service: &str, at: &str, count: usize) {
    let has_all = |all: &Value| {
        let found = all.as_array().unwrap().iter().find(|it| it["name"] == service);
        found.map_or(0, |it| it["nodes"].as_array().unwrap().len()) == count
    };
    host.eventually(&["services", "--node", at], has_all).await;
}

#[tokio::test]
async fn a_backup_fails_without_a_node_that_has_shut_down() {
    let host = Host::new();
    let start_mail = async || {
        let mail = host.start(&["mailbox", "serve", "--name", "mail"]).await;
        host.eventually(&["mailbox", "send", "billing", "hello", "--id", "1"], |_| true).await;
        mail
    };
    let (maps, mail) = (start_maps(&host).await, start_mail().await);
    wait_for_nodes(&host, "mailbox.Mailbox", "maps", 1).await;
    stop(mail).await;
    wait_for_nodes(&host, "mailbox.Mailbox", "maps", 0).await;
    assert_names(&host.run(&["backup", "monday"]).await, "mail served mailbox.Mailbox");

    let mail = start_mail().await;
    wait_for_nodes(&host, "mailbox.Mailbox", "maps", 1).await;
    wait_for_nodes(&host, "state.replica.DocumentOwner", "mail", 1).await;
    host.json(&["backup", "monday"]).await;
    // After a restart of all nodes, only the last backup tells what is missing.
    stop(maps).await;
    stop(mail).await;
    let _mail = start_mail().await;
    assert_names(&host.run(&["backup", "tuesday"]).await, "--without maps");
    host.json(&["backup", "tuesday", "--without", "maps"]).await;
    assert_eq!(host.json(&["backup", "wednesday"]).await["messages"], 1);
}

#[tokio::test]
async fn a_node_learns_of_a_missing_store_from_those_that_ran_before_it() {
    let host = Host::new();
    let first = host.start(&["serve", "echo.Echo", "--name", "first"]).await;
    let mail = host.start(&["mailbox", "serve", "--name", "mail"]).await;
    wait_for_nodes(&host, "mailbox.Mailbox", "first", 1).await;
    stop(mail).await;
    wait_for_nodes(&host, "mailbox.Mailbox", "first", 0).await;
    let _maps = start_maps(&host).await;
    wait_for_nodes(&host, "echo.Echo", "maps", 1).await;
    stop(first).await;
    assert_names(&host.run(&["backup", "monday"]).await, "mail served mailbox.Mailbox");

    host.json(&["doctor", "--forget", "mail"]).await;
    host.json(&["backup", "monday", "--require-all-nodes"]).await;
    let named = host.run(&["backup", "tuesday", "replica.MapOwner", "--require-all-nodes"]).await;
    assert_names(&named, "cannot be used with");
}

#[tokio::test]
async fn a_retired_service_does_not_fail_backups_after_a_rolling_restart() {
    let host = Host::new();
    let first = host.start(&["serve", "echo.Echo", "--name", "first"]).await;
    let second = host.start(&["mailbox", "serve", "--name", "second"]).await;
    wait_for_nodes(&host, "mailbox.Mailbox", "first", 1).await;
    stop(second).await;
    wait_for_nodes(&host, "mailbox.Mailbox", "first", 0).await;
    let _maps = start_maps(&host).await;
    let _second = host.start(&["serve", "clock.Clock", "--name", "second"]).await;
    wait_for_nodes(&host, "clock.Clock", "maps", 1).await;
    wait_for_nodes(&host, "echo.Echo", "second", 1).await;
    stop(first).await;
    host.json(&["backup", "monday"]).await;
}

#[tokio::test]
async fn the_list_of_the_last_backup_is_read_in_format_1() {
    let host = Host::new();
    let _maps = start_maps(&host).await;
    fs::write(host.path().join(".qmesh/last-backup-dev.json"), r#"{"shop.Order":"orders"}"#).unwrap();
    assert_names(&host.run(&["backup", "monday"]).await, "orders served shop.Order");
}

#[tokio::test]
#[ignore = "slow"]
async fn slow_a_missing_mailbox_node_fails_a_backup_before_its_hold() {
    let (host, mut nodes) = (Host::new(), Vec::new());
    let _maps = start_maps(&host).await;
    for name in ["north", "south"] {
        nodes.push(host.start(&["mailbox", "serve", "--name", name, "--on-stop", "keep"]).await);
    }
    wait_for_nodes(&host, "mailbox.Backup", "maps", 2).await;
    host.eventually(&["backup", "monday", "--node", "maps"], |_| true).await;
    stop(nodes.remove(0)).await;
    assert_names(&host.run(&["backup", "tuesday"]).await, "north has mailboxes, and is unavailable");
}

#[tokio::test]
#[ignore = "slow"]
async fn slow_a_restore_revives_neither_an_aborted_version_nor_an_expired_fault() {
    let old = Host::new();
    let nodes = (start_maps(&old).await, two_versions(&old).await);
    fs::write(old.path().join("policy.toml"), EXPIRED_FAULT).unwrap();
    old.json(&["policy", "apply", "policy.toml"]).await;
    old.json(&["canary", "start", "echo.Echo", "2"]).await;
    old.json(&["canary", "abort", "echo.Echo", "2"]).await;
    old.eventually(&["policy", "status"], |status| status["faults"] == json!({})).await;
    old.json(&["backup", "monday"]).await;
    drop(nodes);

    let backup = old.path().join("monday");
    // Commit cc31c7e8 told users to apply the file first.
    for applies_first in [false, true] {
        let host = Host::new();
        let _nodes = (start_maps(&host).await, two_versions(&host).await);
        if applies_first {
            host.json(&["policy", "apply", backup.join("policy.toml").to_str().unwrap()]).await;
        }
        host.json(&["restore", backup.to_str().unwrap(), "--replace"]).await;
        let status = host.json(&["policy", "status"]).await;
        assert_eq!((&status["source"], &status["faults"]), (&json!(EXPIRED_FAULT), &json!({})));
        assert_eq!(status["excluded"][0]["version"], "2", "{status}");
    }
}

#[tokio::test]
async fn a_restore_keeps_the_order_of_rollouts_and_their_readmissions() {
    let start = async |host: &Host| {
        let third = ["serve", "echo.Echo", "--name", "newest", "--service-version", "3"];
        let nodes = (start_maps(host).await, two_versions(host).await, host.start(&third).await);
        let has_all = |status: &Value| status["in_use"]["echo.Echo"][2].is_string();
        host.eventually(&["policy", "status", "--node", "old"], has_all).await;
        nodes
    };
    let old = Host::new();
    let nodes = start(&old).await;
    fs::write(old.path().join("policy.toml"), "service.\"echo.Echo\".canary = { version = \"2\" }").unwrap();
    old.json(&["policy", "apply", "policy.toml"]).await;
    for (action, version) in [("promote", "2"), ("start", "3"), ("promote", "3"), ("readmit", "1")] {
        old.json(&["canary", action, "echo.Echo", version]).await;
    }
    old.json(&["backup", "monday"]).await;
    drop(nodes);

    let (host, backup) = (Host::new(), old.path().join("monday"));
    let _nodes = start(&host).await;
    host.json(&["policy", "apply", backup.join("policy.toml").to_str().unwrap()]).await;
    host.json(&["restore", backup.to_str().unwrap(), "--replace"]).await;
    // Only version 2 is on standby.
    for version in ["1", "3"] {
        assert_names(&host.run(&["canary", "readmit", "echo.Echo", version]).await, "is not excluded");
    }
    host.json(&["canary", "readmit", "echo.Echo", "2"]).await;
}

#[tokio::test]
async fn a_saved_policy_of_format_1_is_restored_and_a_later_file_stays() {
    let host = Host::new();
    let _node = host.start(&["serve", "echo.Echo"]).await;
    let sample = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/commands/backup-with-policy-1");
    let status = host.json(&["policy", "restore", sample]).await;
    assert_eq!(
        (&status["excluded"][0]["version"], &status["drained"][0]["node"]),
        (&json!("3"), &json!("old"))
    );
    assert_eq!((&status["canaries"][0]["state"], &status["faults"]), (&json!("promoted"), &json!({})));
    assert_eq!(host.json(&["policy", "restore", sample]).await["changed"], false);

    fs::copy(format!("{sample}/backup.json"), host.path().join("backup.json")).unwrap();
    let damaged = fs::read_to_string(format!("{sample}/policy.json")).unwrap().replace("old", "odd");
    fs::write(host.path().join("policy.json"), damaged).unwrap();
    assert_names(&host.run(&["policy", "restore", "."]).await, "it is damaged");

    fs::write(host.path().join("policy.toml"), "# Later.").unwrap();
    host.json(&["policy", "apply", "policy.toml"]).await;
    assert_eq!(host.json(&["policy", "restore", sample]).await["source"], "# Later.\n");
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn state_moves_to_another_postgres_database_by_export_and_import() {
    let (host, databases) = (Host::new(), [Server::start(), Server::start()]);
    let start = async |number: usize| {
        let maps = host.start(&["map", "serve", "--state-store", &databases[number].url()]).await;
        host.eventually(&["state", "list", "replica.MapOwner"], |_| true).await;
        maps
    };
    let maps = start(0).await;
    host.json(&["map", "set", "flags", "beta", "1"]).await;
    host.json(&["state", "export", "replica.MapOwner", "maps.jsonl"]).await;
    stop(maps).await;
    let _maps = start(1).await;
    assert_names(&host.run(&["map", "set", "flags", "beta", "2"]).await, "awaits an import");
    host.json(&["state", "import", "replica.MapOwner", "maps.jsonl"]).await;
    assert_eq!(host.eventually(&["map", "get", "flags", "beta"], |_| true).await["value"], 1);
}
