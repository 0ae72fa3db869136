//! Samples of each stored format. Each has an entity with state, a reminder, and a call in its outbox.

use std::{env, fs, path::Path, process::Command, time::Duration};

use qmesh::{
    calls::StreamAnswer,
    diagnostics::{ControlClient, StreamTimes},
    prelude::*,
};
use qmesh_durable_tests::services::{ListClient, ListServer, Values};
use qmesh_store::Configured;
use qmesh_test_support::{postgres::Server, wait::eventually};
use serde_json::{Value, json};

const FILE: &str = "state-test.Sample.db";
const TIMES: StreamTimes = StreamTimes { answer: Duration::from_secs(60), idle: None };

#[qmesh::service(name = "test.Sample")]
trait Sample {
    async fn fill(&mut self, cx: &Context);
    async fn words(&self) -> Vec<String>;
}

#[derive(Default, Serialize, Deserialize, Describe)]
struct Words(Vec<String>);

impl Sample for Words {
    async fn fill(&mut self, cx: &Context) {
        self.0.push("filled".to_owned());
        cx.remind("ring", Duration::from_secs(10));
        cx.client::<ListClient>().by_key("outbox").append(7).after_commit(cx);
    }

    async fn words(&self) -> Vec<String> {
        self.0.clone()
    }
}

async fn start(directory: &Path, store: &str, has_lists: bool) -> (Node, SampleClient) {
    let ring = async |words: &mut Words, _: &Context| words.0.push("rung".to_owned());
    let samples = SampleServer::per_key(|_| Words::default()).durable(Configured).reminder("ring", ring);
    let node =
        Node::builder("sample").identity(Identity::dev(directory).unwrap()).state_store(store).serve(samples);
    let node = if has_lists { node.serve(ListServer::per_key(|_| Values::default())) } else { node };
    let node = node.start().await.unwrap();
    let sample = node.client::<SampleClient>().by_key("ada");
    sample.words().await.unwrap();
    (node, sample)
}

async fn administer(node: &Node, directory: &Path, method: &str, lines: &str) -> Vec<Value> {
    let identity = Identity::dev(directory).unwrap();
    administer_service(&node.addresses()[0], &identity, "test.Sample", method, lines).await
}

pub(crate) async fn administer_service(
    address: &Address,
    identity: &Identity,
    service: &str,
    method: &str,
    lines: &str,
) -> Vec<Value> {
    let mut client = ControlClient::connect(address, identity, "test").await.unwrap();
    let methods = client.methods(&format!("state.{service}"), TIMES.answer).await.unwrap().unwrap();
    let (method, (sender, upload)) =
        (methods.iter().find(|it| it.name == method).unwrap(), qmesh::stream(100));
    for line in lines.lines() {
        sender.send(serde_json::from_str(line).unwrap()).await.unwrap();
    }
    sender.finish();
    let arguments = if method.upload { json!({ "replace": false }) } else { json!({}) };
    match client.call_with_streams(method, &arguments, Some(upload), TIMES).await.unwrap() {
        StreamAnswer::Value(value) => vec![value],
        StreamAnswer::Items(items) => items.collect().await.unwrap(),
    }
}

async fn check((node, sample): (Node, SampleClient)) {
    let list = node.client::<ListClient>().by_key("outbox");
    eventually(TIMES.answer, "the reminder", async || sample.words().await.unwrap() == ["filled", "rung"])
        .await;
    eventually(TIMES.answer, "the call", async || list.read().await.unwrap() == [7]).await;
    node.shutdown().await;
}

#[tokio::test]
#[ignore = "makes fixtures in the directory QMESH_WRITE_STATE, and checks nothing"]
async fn write_samples_of_the_present_formats() {
    let (output, database) = (env::var("QMESH_WRITE_STATE").unwrap(), Server::start());
    let (output, directory) = (Path::new(&output), tempfile::tempdir().unwrap());
    for store in [directory.path().to_str().unwrap(), &database.url()] {
        let (node, sample) = start(directory.path(), store, false).await;
        sample.fill().idempotency_key("k").await.unwrap();
        // As after a crash, the write is still in the journal.
        if store != database.url() {
            let image = fs::read(directory.path().join(FILE)).unwrap();
            fs::write(output.join("state.db.zst"), zstd::encode_all(&image[..], 19).unwrap()).unwrap();
        }
        let lines = administer(&node, directory.path(), "export", "").await;
        fs::write(
            output.join("backup.jsonl"),
            lines.iter().flat_map(|it| [it.to_string(), "\n".into()]).collect::<String>(),
        )
        .unwrap();
        node.shutdown().await;
    }
    let dump = Command::new("pg_dump").args(["--inserts", "--no-owner", &database.url()]).output().unwrap();
    let statements = String::from_utf8(dump.stdout).unwrap();
    let is_kept =
        |line: &&str| !line.is_empty() && !["--", "SET ", "\\"].iter().any(|start| line.starts_with(start));
    fs::write(output.join("tables.sql"), statements.lines().filter(is_kept).collect::<Vec<_>>().join("\n"))
        .unwrap();
}

#[tokio::test]
async fn a_state_file_of_format_1_opens() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join(FILE), zstd::decode_all(&include_bytes!("state-1.db.zst")[..]).unwrap())
        .unwrap();
    check(start(directory.path(), directory.path().to_str().unwrap(), true).await).await;
}

#[tokio::test]
async fn a_backup_of_format_1_is_imported() {
    let directory = tempfile::tempdir().unwrap();
    let started = start(directory.path(), directory.path().to_str().unwrap(), true).await;
    assert_eq!(administer(&started.0, directory.path(), "import", include_str!("backup-1.jsonl")).await, [1]);
    check(started).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn postgres_tables_of_format_1_open() {
    let (directory, database) = (tempfile::tempdir().unwrap(), Server::start());
    database.sql(include_str!("tables-1.sql"));
    check(start(directory.path(), &database.url(), true).await).await;
}
