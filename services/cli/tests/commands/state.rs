//! Durable services: `qmesh state`, idempotency keys, `contract check` and `doctor`.

use std::{fs, time::Duration};

use qmesh::{Rules, Server, prelude::*};
use qmesh_gateway::{Callers, Gateway};
use qmesh_services::store::Configured;
use qmesh_test_support::small_disk::SmallDisk;
use serde_json::json;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use crate::host::{Host, names};

#[qmesh::service(name = "tests.Till")]
trait Till {
    async fn add(&mut self, cx: &Context, cents: u64) -> u64;
}

#[derive(Default, Serialize, Deserialize, Describe)]
struct Takings {
    cents: u64,
}

#[derive(Default, Serialize, Deserialize, Describe)]
struct Coins(Vec<u64>);

impl Till for Takings {
    async fn add(&mut self, cx: &Context, cents: u64) -> u64 {
        cx.remind("close", Duration::from_hours(1));
        self.cents += cents;
        self.cents
    }
}

impl Till for Coins {
    async fn add(&mut self, _: &Context, cents: u64) -> u64 {
        self.0.push(cents);
        self.0.iter().sum()
    }
}

fn tills() -> Server<TillContract, Takings> {
    let server = TillServer::per_key(|_| Takings::default()).durable(Configured);
    server.reminder("close", async |_: &mut Takings, cx: &Context| cx.delete_entity())
}

pub(crate) fn node(host: &Host, name: &str) -> qmesh::NodeBuilder {
    let data_dir = host.path().join(".qmesh");
    Node::builder(name).identity(Identity::dev(&data_dir).unwrap()).data_dir(&data_dir)
}

async fn add(host: &Host, key: &str, flags: &[&str]) -> serde_json::Value {
    host.json(&[&["call", "tests.Till/add", r#"{"cents":2}"#, "--by-key", key], flags].concat()).await
}

async fn administer(host: &Host, store: &str) {
    let till = node(host, "till").state_store(store).serve(tills()).start().await.unwrap();
    let (list, keyed) = (["state", "list", "tests.Till"], ["--idempotency-key", "k"]);
    for (key, flags, cents) in [("ada", &keyed[..], 2), ("ada", &keyed, 2), ("ada", &[], 4), ("bob", &[], 2)]
    {
        assert_eq!(add(host, key, flags).await, cents);
    }
    assert_eq!(names(&host.json(&list).await, "key"), ["ada", "bob"]);
    let shown = host.json(&["state", "show", "tests.Till", "ada"]).await;
    assert!(shown["state"] == json!({"cents": 4}) && shown["reminders"]["close"].is_u64(), "{shown}");
    assert_eq!(host.json(&["state", "export", "tests.Till", "backup"]).await["entities"], 2);

    // The active entity is fenced, and its next activation has new state.
    host.json(&["state", "delete", "tests.Till", "ada"]).await;
    assert_eq!(host.run(&["state", "show", "tests.Till", "ada"]).await.code, 4);
    assert_eq!(add(host, "ada", &[]).await, 2);

    let (backup, import) =
        (fs::read_to_string(host.path().join("backup")).unwrap(), ["state", "import", "tests.Till", "-"]);
    assert!(host.run_with_input(&import, &backup).await.stderr.contains("--replace"));
    let (import, end) = ([&import[..], &["--replace"]].concat(), backup.find("{\"end\"").unwrap());
    for (damaged, reason) in
        [(&backup[..end], "truncated"), (&backup.replace("bob", "eve"), "checksum"), ("a,b", "line 1")]
    {
        let run = host.run_with_input(&import, damaged).await;
        assert!(run.code != 0 && run.stderr.contains(reason), "{run:?}");
    }
    assert_eq!(add(host, "ada", &[]).await, 4);
    assert_eq!(
        host.run_with_input(&import, &format!("\u{feff}{}", backup.replace('\n', "\r\n"))).await.code,
        0
    );
    assert_eq!((add(host, "ada", &keyed).await, add(host, "ada", &[]).await), (json!(2), json!(6)));
    till.shutdown().await;
}

#[tokio::test]
async fn state_commands_work_on_a_file() {
    administer(&Host::new(), "").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn state_commands_work_on_postgres() {
    let database = qmesh_test_support::postgres::Server::start();
    administer(&Host::new(), &database.url()).await;
}

#[tokio::test]
async fn the_gateway_passes_idempotency_keys_but_no_state_commands() {
    let host = Host::new();
    let till = node(&host, "till").serve(tills()).start().await.unwrap();
    let gateway = Gateway::new(Callers::new()).trust_loopback().listen(&till, "127.0.0.1:0".parse().unwrap());
    let address = gateway.await.unwrap();
    add(&host, "ready", &[]).await;
    for (path, key, body, status, expected) in [
        ("tests.Till/Add", "k", r#"{"cents":2}"#, "200", "2"),
        ("tests.Till/Add", "k", r#"{"cents":2}"#, "200", "2"),
        ("tests.Till/Add", "\"k\"", r#"{"cents":2}"#, "200", "2"),
        ("tests.Till/Add", "k", r#"{"cents":3}"#, "422", "other arguments"),
        ("tests.Till/Add", &"k".repeat(9000), r#"{"cents":3}"#, "400", "key"),
        ("state.tests.Till/Delete", "d", r#"{"key":"ada"}"#, "40", ""),
        ("state.tests.Till/List", "e", "{}", "404", "use `qmesh state`"),
        ("tests.Till/Add", "l", r#"{"cents":3}"#, "200", "5"),
    ] {
        let (mut stream, mut response) =
            (TcpStream::connect(address.address()).await.unwrap(), String::new());
        let request = format!(
            "POST /{path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nQmesh-Key: ada\r\n\
             Idempotency-Key: {key}\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes()).await.unwrap();
        stream.read_to_string(&mut response).await.unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        assert!(head[9..].starts_with(status) && body.contains(expected), "{response}");
    }
    till.shutdown().await;
}

#[tokio::test]
async fn a_trace_shows_the_commit() {
    let host = Host::new();
    let till = node(&host, "till").serve(tills()).start().await.unwrap();
    add(&host, "ada", &[]).await;
    let calls = host.json(&["trace", "--outcome", "ok", "--service", "tests.Till"]).await;
    let id = calls[0]["trace"].as_str().unwrap();
    for command in [&["trace", id, "--spans"][..], &["why", id]] {
        let shown = host.run(command).await;
        assert!(shown.stdout.contains("commit"), "{shown:?}");
    }
    till.shutdown().await;
}

#[tokio::test]
async fn keys_are_escaped_and_a_wrong_service_is_explained() {
    let host = Host::new();
    let till = node(&host, "till").serve(tills()).serve(TillServer::new(Coins::default).named("tests.Jar"));
    let till = till.start().await.unwrap();
    add(&host, "a\x1b[31m\nb", &[]).await;
    assert!(host.run(&["state", "list", "tests.Till"]).await.stdout.contains(r"a\u{1b}[31m\nb"));
    for (service, reason) in [("tests.Til", "tests.Till?"), ("tests.Jar", "is not durable")] {
        let run = host.run(&["state", "list", service]).await;
        assert!(run.stderr.contains(reason), "{run:?}");
    }
    till.shutdown().await;
}

#[tokio::test]
async fn rules_guard_the_state_commands() {
    let host = Host::new();
    let rules = Rules::new().allow(["*"], ["tests.Till/*", "qmesh.Control/*"]).unwrap();
    let till = node(&host, "till").authorize_by(rules).serve(tills()).start().await.unwrap();
    assert_eq!(add(&host, "ada", &[]).await, 2);
    let run = host.run(&["state", "delete", "tests.Till", "ada"]).await;
    assert!(run.code != 0 && run.stderr.contains("state.tests.Till"), "{run:?}");
    assert_eq!(add(&host, "ada", &[]).await, 4);
    till.shutdown().await;
}

#[tokio::test]
async fn doctor_reports_a_second_embedded_store() {
    let host = Host::new();
    let first = node(&host, "first").serve(tills()).start().await.unwrap();
    assert_eq!(add(&host, "ada", &[]).await, 2);
    let second = node(&host, "second").serve(tills()).start().await.unwrap();
    let has_advice = |found: &serde_json::Value| found.to_string().contains("--state-store");
    host.eventually_with_code(&["doctor"], has_advice).await;
    assert_eq!(add(&host, "ada", &["--node", "second"]).await, 4);
    second.shutdown().await;
    first.shutdown().await;
}

#[tokio::test]
async fn contract_check_requires_a_migration_for_a_changed_shape() {
    let host = Host::new();
    let till = node(&host, "till").serve(tills()).start().await.unwrap();
    add(&host, "ada", &[]).await;
    assert_eq!(host.run(&["contract", "export"]).await.code, 0);
    till.shutdown().await;
    let coins = || TillServer::per_key(|_| Coins::default()).durable(Configured);
    for (server, code) in [(coins(), 1), (coins().migrate(1, |old: Takings| Coins(vec![old.cents])), 0)] {
        let till = node(&host, "till").serve(server).start().await.unwrap();
        add(&host, "new", &[]).await;
        let run = host.run(&["contract", "check"]).await;
        assert!(run.code == code && run.stdout.contains("stored state") == (code == 1), "{run:?}");
        host.json(&["state", "delete", "tests.Till", "new"]).await;
        till.shutdown().await;
    }
}

#[tokio::test]
#[ignore = "mounts a file system, which needs root"]
async fn a_full_disk_loses_no_state_and_the_service_recovers() {
    let host = Host::new();
    let disk = SmallDisk::mount(host.path().join("disk"));
    let large = TillServer::per_key(|_| Coins(vec![0; 200_000])).durable(Configured);
    let till =
        node(&host, "till").state_store(disk.path().to_str().unwrap()).serve(large).start().await.unwrap();
    let add = |key: u32| till.client::<TillClient>().by_key(&key.to_string()).add(1);
    add(0).idempotency_key("k").await.unwrap();
    let (filler, mut stored) = (disk.fill(), 1);
    while add(stored).idempotency_key("k").timeout(Duration::from_secs(5)).await.is_ok() {
        stored += 1;
    }
    drop(filler);
    for key in 0..=stored {
        assert_eq!(add(key).idempotency_key("k").timeout(Duration::from_secs(60)).await, Ok(1));
        assert_eq!(add(key).await, Ok(2));
    }
    till.shutdown().await;
}
