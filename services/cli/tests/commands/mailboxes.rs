//! `qmesh mailbox`: sending, receiving and dead letters, and how `doctor` and the metrics report them.

use serde_json::{Value, json};

use crate::{
    console_rights::call_in_console,
    host::{Host, NodeProcess, names},
};

/// Starts a mailbox node named `post`, and waits until it serves mailboxes.
async fn start_mailbox_node(host: &Host, flags: &[&str]) -> NodeProcess {
    let node = host.start(&[&["mailbox", "serve", "--name", "post"], flags].concat()).await;
    host.eventually(&["services"], |services| services.to_string().contains("mailbox.Mailbox")).await;
    node
}

/// Runs a `mailbox` subcommand on the mailbox `bob`, and returns the printed messages.
async fn read(host: &Host, args: &[&str]) -> Value {
    let run = host.run(&[&["mailbox"], args, &["bob", "--as", "bob", "-o", "json"]].concat()).await;
    assert_eq!(run.code, 0, "{run:?}");
    run.stdout.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()).collect()
}

#[tokio::test]
async fn a_message_survives_a_restart_and_only_its_owner_reads_it() {
    let host = Host::new();
    let first = start_mailbox_node(&host, &[]).await;
    let send = ["mailbox", "send", "bob", "hello", "--id", "1", "--header", "a=b", "--sign", "--as", "ada"];
    let (receipt, repeated) = (host.json(&send).await, host.json(&send).await);
    assert_eq!((&receipt["durability"], &receipt["is_repeat"]), (&json!("synced"), &json!(false)));
    assert_eq!(repeated["is_repeat"], true);
    first.signal("TERM");
    assert_eq!(first.exited().await, 0);

    let _second = start_mailbox_node(&host, &[]).await;
    let refused = host.run(&["mailbox", "fetch", "bob", "--as", "eve"]).await;
    assert!(refused.code != 0 && refused.stderr.contains("--as NAME"), "{refused:?}");
    assert_eq!(names(&read(&host, &["peek"]).await, "id"), ["1"]);
    let message = &read(&host, &["receive", "--count", "1"]).await[0];
    assert_eq!(
        (&message["payload"], &message["headers"]),
        (&json!({ "text": "hello" }), &json!({ "a": "b" }))
    );
    assert_eq!((&message["sender"], &message["signer"]), (&json!("client/ada"), &json!("client/ada")));
    assert_eq!(read(&host, &["fetch"]).await, json!([]));
}

#[tokio::test]
#[ignore = "slow"]
async fn slow_a_payload_of_four_mebibytes_arrives_whole_and_a_larger_one_is_refused() {
    let host = Host::new();
    let _node = start_mailbox_node(&host, &[]).await;
    let payload = "0123456789abcdef".repeat(1 << 18);
    assert_eq!(host.run_with_input(&["mailbox", "send", "bob"], &payload).await.code, 0);
    let refused = host.run_with_input(&["mailbox", "send", "bob"], &format!("{payload}!")).await;
    assert!(refused.code == 2 && refused.stderr.contains("4 MiB"), "{refused:?}");
    assert!(host.run(&["mailbox", "fetch", "bob", "--as", "bob", "--raw"]).await.stdout == payload);
}

#[tokio::test]
async fn dead_letters_are_shown_and_retried_and_doctor_reports_when_they_are_full() {
    let host = Host::new();
    let node = start_mailbox_node(&host, &["--dead-max", "1", "--metrics", "0"]).await;
    for id in ["1", "2"] {
        host.json(&["mailbox", "send", "bob", "hello", "--id", id]).await;
    }
    assert_eq!(names(&read(&host, &["fetch", "--then", "reject"]).await, "id"), ["1", "2"]);
    assert_eq!(names(&read(&host, &["dead"]).await, "id"), ["1"]);
    assert_eq!(read(&host, &["fetch"]).await, json!([]));
    let (code, _) = host
        .eventually_with_code(&["doctor"], |status| status.to_string().contains("dead_letters_full"))
        .await;
    assert_ne!(code, 0);
    let metrics = node.metrics().await;
    let has = |name: &str, label: &str, value: &str| {
        metrics.lines().any(|line| line.starts_with(name) && line.contains(label) && line.ends_with(value))
    };
    assert!(has("qmesh_mailbox_events", "\"accepted\"", " 2"), "{metrics}");

    assert_eq!(read(&host, &["retry"]).await[0]["messages"], 1);
    assert_eq!(names(&read(&host, &["fetch"]).await, "id"), ["1"]);
    assert_eq!(names(&read(&host, &["dead"]).await, "id"), ["2"]);
    assert_eq!(host.json(&["mailbox", "purge", "bob.dead", "--as", "bob"]).await["messages"], 1);
    assert_eq!(host.json(&["doctor"]).await["findings"], json!([]));
}

#[tokio::test]
async fn a_hangup_releases_the_messages_of_a_receiver() {
    // A child inherits an ignored signal, as under `nohup`, but not a handled one.
    let _handled = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::hangup()).unwrap();
    let host = Host::new();
    let _node = start_mailbox_node(&host, &[]).await;
    host.json(&["mailbox", "send", "bob", "job", "--id", "1"]).await;
    let mut worker =
        host.spawn(&["mailbox", "receive", "bob", "--as", "bob", "--exec", "echo begun; exec sleep 20"]);
    assert_eq!(worker.read_line().await.unwrap(), "begun");
    worker.signal("HUP");
    assert_eq!(worker.exited().await.code, 129);
    assert_eq!(names(&read(&host, &["fetch"]).await, "id"), ["1"]);
}

#[tokio::test]
async fn a_file_that_is_not_a_mailbox_store_is_rejected_and_left_unchanged() {
    let host = Host::new();
    let (file, text) = (host.path().join("notes.txt"), "not a mailbox\n".repeat(1000));
    std::fs::write(&file, &text).unwrap();
    let run = host.run(&["mailbox", "serve", "--file", "notes.txt"]).await;
    assert!(run.code != 0 && run.stderr.contains("notes.txt"), "{run:?}");
    assert_eq!(std::fs::read_to_string(file).unwrap(), text);
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn mixing_file_and_postgres_stores_is_reported_by_the_log_and_by_doctor() {
    let (host, database) = (Host::new(), qmesh_test_support::postgres::Server::start());
    let _other = start_mailbox_node(&host, &["--postgres", &database.url()]).await;
    let file = host.spawn(&["mailbox", "serve", "--name", "file"]);
    let (code, _) = host
        .eventually_with_code(&["doctor"], |status| status.to_string().contains("mailbox_stores_differ"))
        .await;
    assert_ne!(code, 0);
    file.signal("TERM");
    let log = file.exited().await.stderr;
    assert_eq!(log.matches("may end up in two stores").count(), 1, "{log}");
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn postgres_is_configured_by_variables_and_verified_by_a_system_ca() {
    let database =
        qmesh_test_support::postgres::Server::start_with_tls("hostssl all all 127.0.0.1/32 scram-sha-256");
    let (host, port) = (Host::new(), database.port().to_string());
    let [root, other] = ["root.crt", "other.crt"].map(|name| database.file(name).display().to_string());
    let variables = |authorities| {
        [
            ("PGHOSTADDR", "127.0.0.1"),
            ("PGPORT", &*port),
            ("PGPASSWORD", "hunter2"),
            ("SSL_CERT_FILE", authorities),
        ]
    };
    let serve = ["mailbox", "serve", "--postgres", "postgres://ada@db.test/postgres?sslrootcert=system"];
    let refused = host.run_with(&serve, &variables(&*other)).await;
    assert!(refused.code != 0 && refused.stderr.contains("sslrootcert must name"), "{refused:?}");
    let _node = host.start_with(&serve, &variables(&*root)).await;
    host.eventually(&["services"], |services| services.to_string().contains("mailbox.Mailbox")).await;
    assert_eq!(host.json(&["mailbox", "send", "bob", "hello"]).await["durability"], "synced");
}

#[tokio::test]
async fn only_a_trusted_console_opens_dead_letters() {
    let host = Host::new();
    let post = start_mailbox_node(&host, &["--trust-console", "node/ops", "--console", "127.0.0.1:0"]).await;
    host.json(&["mailbox", "send", "bob", "invoice 7"]).await;
    read(&host, &["fetch", "--then", "reject"]).await;
    let start =
        async |name| host.start(&["topic", "serve", "--name", name, "--console", "127.0.0.1:0"]).await;
    let (ops, other) = (start("ops").await, start("other").await);
    host.eventually(&["nodes", "--node", "post"], |nodes| names(nodes, "name").len() == 3).await;
    for (node, expected) in
        [(&ops, "invoice 7"), (&other, "--trust-console node/other"), (&post, "--trust-console node/post")]
    {
        let response =
            call_in_console(node, "mailbox.Inspect", "inspect", json!({ "request": { "path": ["bob"] } }))
                .await;
        assert!(response.contains(expected), "{response}");
    }
}
