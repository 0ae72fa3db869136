//! The mailboxes of `qmesh dev`, alone and beside `qmesh mailbox serve`.

use qmesh_test_support::postgres::Server;
use serde_json::{Value, json};

use crate::host::{Host, NodeProcess, json_lines, names};

async fn send(host: &Host, mailbox: &str, id: &str) {
    host.json(&["mailbox", "send", mailbox, "hello", "--id", id]).await;
}

/// The ids of the messages in the mailbox `bob`.
async fn ids(host: &Host) -> Vec<String> {
    let run = host.run(&["mailbox", "peek", "bob", "--as", "bob", "-o", "json"]).await;
    assert_eq!(run.code, 0, "{run:?}");
    names(&Value::from(json_lines(&run.stdout)), "id")
}

async fn stop(node: NodeProcess) {
    node.signal("TERM");
    assert_eq!(node.exited().await, 0);
}

fn has_mailboxes(node: &NodeProcess) -> bool {
    node.summary["services"].to_string().contains("mailbox.Mailbox")
}

async fn start_dev(host: &Host) -> NodeProcess {
    host.start(&["dev", "--no-mdns", "--no-replicas"]).await
}

async fn an_unused_instance_withdraws(flags: &[&str]) {
    let host = Host::new();
    let dev = start_dev(&host).await;
    assert!(has_mailboxes(&dev));
    let mut receiver =
        host.spawn(&["mailbox", "receive", "ada", "--as", "ada", "--node", "dev", "-o", "json"]);
    let post = host.start(&[&["mailbox", "serve", "--name", "post"], flags].concat()).await;
    let is_only_post =
        |service: &Value| service["name"] == "mailbox.Mailbox" && service["nodes"] == json!(["post"]);
    host.eventually(&["services", "--node", "dev"], |all| all.as_array().unwrap().iter().any(is_only_post))
        .await;
    send(&host, "ada", "first").await;
    receiver.wait_for_stdout("first").await;
    let reports = host.json(&["mailbox", "list"]).await;
    assert!(reports[0]["members"]["dev"].is_null(), "{reports}");
    assert_eq!(host.json(&["doctor"]).await["findings"], json!([]));

    stop(post).await;
    stop(dev).await;
    assert!(
        !has_mailboxes(&start_dev(&host).await),
        "it would take the messages of an instance that is down"
    );
}

#[tokio::test]
async fn unused_mailboxes_withdraw_for_good_when_another_instance_starts() {
    Box::pin(an_unused_instance_withdraws(&[])).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn unused_mailboxes_withdraw_for_an_instance_on_postgres() {
    Box::pin(an_unused_instance_withdraws(&["--postgres", &Server::start().url()])).await;
}

#[tokio::test]
async fn used_mailboxes_are_a_regular_instance() {
    let host = Host::new();
    let dev = start_dev(&host).await;
    send(&host, "bob", "1").await;
    stop(dev).await;
    let _post = host.start(&["mailbox", "serve", "--name", "post"]).await;
    let dev = start_dev(&host).await;
    assert!(has_mailboxes(&dev));
    let has_met =
        |report: &Value| ["dev", "post"].iter().all(|node| report["members"][node]["standing"] == "serving");
    host.eventually(&["mailbox", "list"], |reports| reports.as_array().unwrap().iter().all(has_met)).await;
    stop(dev).await;
    assert_eq!(ids(&host).await, ["1"]);
}
