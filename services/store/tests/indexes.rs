//! Indexes of durable entities, on each store.

#![cfg(unix)]
#![expect(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

use std::{collections::BTreeMap, path::Path, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use qmesh::{
    Code, Codec, NodeRef, Server, Status,
    durable::{Find as _, Store},
    prelude::*,
    raw::{RawBody, RawRequest},
    testing::{FaultPlan, MemoryStore, Mesh, each_seed},
};
use qmesh_store::Configured;
use qmesh_test_support::{postgres, size};
use serde_json::Value;
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

#[qmesh::service(name = "test.Item")]
trait Item {
    /// No tags delete the entity.
    async fn set(&mut self, cx: &Context, tags: Vec<String>);
}

impl Item for Vec<String> {
    async fn set(&mut self, cx: &Context, tags: Vec<String>) {
        tags.is_empty().then(|| cx.delete_entity());
        *self = tags;
    }
}

fn server(store: impl Store, is_indexed: bool) -> Server<ItemContract, Vec<String>> {
    let server = ItemServer::per_key(|_| Vec::<String>::new()).durable(store);
    if is_indexed { server.index_each("tag", Vec::clone) } else { server }
}

/// Values that an encoding could confuse.
fn tags() -> Vec<String> {
    let long = ["a", "b"].map(|end| "é".repeat(2000) + end);
    ["a", "ab", "", "a\ntag=ab", "\\n", "\n", "\\\\", "\0'\"", "#"]
        .map(String::from)
        .into_iter()
        .chain(long)
        .collect()
}

async fn set(node: &Node, key: usize, choice: usize) -> Result<(), Failure> {
    let tags = tags().into_iter().skip(choice % 12).take(2).collect();
    node.client::<ItemClient>().by_key(&format!("ü{key}")).set(tags).timeout(60 * SECOND).await
}

async fn set_all(node: &Node, keys: std::ops::Range<usize>, shift: usize) {
    stream::iter(keys)
        .for_each_concurrent(128, |it| async move { set(node, it, it + shift).await.unwrap() })
        .await;
}

async fn find(items: &ItemClient, index: &str, value: &str) -> Result<Vec<String>, Code> {
    let (mut cursor, mut keys) = (items.find(index, value), Vec::new());
    loop {
        match cursor.page(97).await {
            Ok(page) if page.is_empty() => return Ok(keys),
            Ok(page) => keys.extend(page),
            Err(CallError::Service(Status { code, .. })) => return Err(code),
            Err(CallError::Failed(_)) => return Err(Code::Unavailable),
        }
    }
}

async fn administer(node: &Node, request: RawRequest) -> RawBody {
    NodeRef::from(node).raw_client("state.test.Item", Codec::Json).call(request).await.unwrap().body
}

async fn export(node: &Node) -> Vec<Bytes> {
    let request = RawRequest {
        method: "export".into(),
        arguments: "{}".into(),
        download: true,
        ..RawRequest::default()
    };
    let RawBody::Items(lines) = administer(node, request).await else { panic!("no stream") };
    lines.collect().await.unwrap()
}

async fn import(node: &Node, lines: Vec<Bytes>) {
    let (arguments, upload) = (r#"{"replace":true}"#.into(), Some(Receiver::of(lines)));
    administer(node, RawRequest { method: "import".into(), arguments, upload, ..RawRequest::default() })
        .await;
}

/// Checks that the first answer of `find` for each tag equals the filtered export. Returns the number of entities.
async fn check(node: &Node) -> usize {
    #[derive(Deserialize)]
    struct Record {
        state: Bytes,
    }
    let (items, mut found, mut states) = (node.client(), Vec::new(), BTreeMap::<_, Vec<String>>::new());
    for tag in tags() {
        let finding = async {
            loop {
                match find(&items, "tag", &tag).await {
                    Err(Code::Unavailable) => sleep(SECOND / 50).await,
                    answer => return answer.unwrap(),
                }
            }
        };
        found.push(timeout(120 * SECOND, finding).await.unwrap());
    }
    for line in export(node).await {
        if let Some(entity) = serde_json::from_slice::<Value>(&line).unwrap().get("entity") {
            let record = data_encoding::BASE64.decode(entity["data"].as_str().unwrap().as_bytes()).unwrap();
            let Record { state } = Codec::MessagePack.decode(&record[9..]).unwrap();
            states.insert(entity["key"].as_str().unwrap().to_owned(), Codec::Exact.decode(&state).unwrap());
        }
    }
    for (tag, found) in tags().iter().zip(found) {
        assert_eq!(
            found,
            Vec::from_iter(states.keys().filter(|key| states[*key].contains(tag)).cloned()),
            "{tag:?}"
        );
    }
    states.len()
}

async fn start(directory: &Path, store: &str, is_indexed: bool) -> Node {
    let node = Node::builder("a").identity(Identity::dev(directory).unwrap()).state_store(store);
    Box::pin(node.serve(server(Configured, is_indexed)).start()).await.unwrap()
}

async fn upgrade_roll_back_and_import(directory: &Path, store: &str, count: usize) {
    let node = start(directory, store, false).await;
    set_all(&node, 0..24, 0).await;
    let without_index = export(&node).await;
    set_all(&node, 0..count, 0).await;
    node.shutdown().await;

    let node = start(directory, store, true).await;
    set_all(&node, 0..120, 1).await;
    assert_eq!(check(&node).await, count / 12 * 11);
    node.shutdown().await;

    let node = start(directory, store, false).await;
    set_all(&node, count - 60..count + 60, 5).await;
    node.shutdown().await;

    let node = start(directory, store, true).await;
    assert_eq!(check(&node).await, count / 12 * 11 + 55);
    import(&node, without_index).await;
    assert_eq!(check(&node).await, 22);
    import(&node, export(&node).await).await;
    assert!(find(&node.client(), "tag", "a").await.is_ok(), "a backup has its index");
    assert_eq!(check(&node).await, 22);
    node.shutdown().await;
}

#[tokio::test]
async fn a_file_answers_completely_after_an_upgrade_a_rollback_and_an_import() {
    let directory = tempfile::tempdir().unwrap();
    Box::pin(upgrade_roll_back_and_import(
        directory.path(),
        directory.path().to_str().unwrap(),
        size::of(240, 4800),
    ))
    .await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn postgres_answers_completely_after_an_upgrade_a_rollback_and_an_import() {
    let (directory, database) = (tempfile::tempdir().unwrap(), postgres::Server::start());
    Box::pin(upgrade_roll_back_and_import(directory.path(), &database.url(), 2400)).await;
    let node = start(directory.path(), &database.url(), true).await;
    database.sql("TRUNCATE qmesh_terms");
    assert_eq!(check(&node).await, 22);
    // pg_dump's scripts have no search path.
    database.sql("SET search_path = ''; DELETE FROM public.qmesh_entities");
    assert_eq!(check(&node).await, 0);
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn postgres_indexes_the_writes_of_a_role_that_does_not_own_the_schema() {
    let (directory, database) = (tempfile::tempdir().unwrap(), postgres::Server::start());
    database.sql("CREATE ROLE app LOGIN; CREATE SCHEMA AUTHORIZATION app; CREATE ROLE mail LOGIN");
    let owner = start(directory.path(), &format!("{} user=app", database.url()), true).await;
    set_all(&owner, 0..1, 0).await;
    owner.shutdown().await;
    database.sql(
        "ALTER ROLE mail SET search_path = app; GRANT USAGE ON SCHEMA app TO mail;
        GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA app TO mail",
    );
    let writer = start(directory.path(), &format!("{} user=mail", database.url()), true).await;
    set_all(&writer, 0..8, 0).await;
    assert_eq!(check(&writer).await, 8);
}

#[tokio::test]
async fn the_index_of_a_stored_file_includes_its_journal() {
    let directory = tempfile::tempdir().unwrap();
    let (store, file) = (directory.path().to_str().unwrap(), directory.path().join("state-test.Item.db"));
    std::fs::write(file, zstd::decode_all(&include_bytes!("indexed-1.db.zst")[..]).unwrap()).unwrap();
    let node = start_ephemeral(store).await;
    assert_eq!(node.client::<ItemClient>().find("tag", "a").page(9).await.unwrap(), ["ü12", "ü9"]);
    assert_eq!(check(&node).await, 22);
    node.shutdown().await;
}

#[tokio::test]
#[ignore = "makes a fixture in the file QMESH_WRITE_INDEXED, and checks nothing"]
async fn write_a_sample_of_the_present_format() {
    let directory = tempfile::tempdir().unwrap();
    let node = start_ephemeral(directory.path().to_str().unwrap()).await;
    set_all(&node, 0..24, 0).await;
    export(&node).await;
    // As after a crash, these writes are still in the journal.
    set_all(&node, 0..12, 3).await;
    let image = std::fs::read(directory.path().join("state-test.Item.db")).unwrap();
    std::fs::write(std::env::var("QMESH_WRITE_INDEXED").unwrap(), zstd::encode_all(&image[..], 19).unwrap())
        .unwrap();
}

/// Any mesh may take over the store of this one.
async fn start_ephemeral(store: &str) -> Node {
    let identity = Identity::issued_by(&qmesh::identity::Authority::ephemeral("test").unwrap());
    let node =
        Node::builder("a").identity(identity).memory(&qmesh::net::MemoryNetwork::new(0)).state_store(store);
    Box::pin(node.serve(server(Configured, true)).start()).await.unwrap()
}

#[test]
fn find_equals_a_filtered_export_after_faults_beside_a_program_without_the_index() {
    each_seed(size::cases(0..3), |seed| async move {
        let store = MemoryStore::new();
        let mesh = Mesh::builder().nodes(4).seed(seed).furnish(move |site, node| match site.number() {
            3 => node,
            number => node.serve(server(store.clone(), number > 0)),
        });
        let (mesh, plan) = (mesh.build().await, FaultPlan::draw(seed, 3, 12, 10 * SECOND));
        let caller = &mesh.node(3);
        let writes = stream::iter(0..600).for_each_concurrent(6, |it| async move {
            sleep(SECOND / 10).await;
            drop(timeout(SECOND, set(caller, it % 101, it)).await);
        });
        tokio::join!(biased; mesh.play(&plan), writes);
        mesh.mend().await;
        sleep(10 * SECOND).await;
        set_all(caller, 200..230, 0).await;
        assert!(find(&mesh.client(1), "tag", "a").await.is_err());
        mesh.crash(0);
        assert!(check(caller).await > 80);
    });
}

#[test]
fn an_index_is_refused_if_it_is_unknown_invalid_or_has_another_function() {
    each_seed([0], |_| async {
        let store = MemoryStore::new();
        let start = async |name: &str, plus: usize| {
            ItemClient::local(server(store.clone(), true).index(name, move |tags| tags.len() + plus)).await
        };
        assert!(start("tag", 0).await.is_err() && start("a,b", 0).await.is_err());
        let items = start("count", 0).await.unwrap();
        items.by_key("a").set(vec!["x".to_owned()]).await.unwrap();
        assert!(items.by_key("a").set((0..2000).map(|it| it.to_string()).collect()).await.is_err());
        assert_eq!(find(&items, "count", "1").await.unwrap(), ["a"]);
        assert_eq!(find(&items, "other", "1").await, Err(Code::NotFound));
        drop(items);
        for (name, expected) in
            [("count", Err(Code::FailedPrecondition)), ("renamed", Ok(vec!["a".to_owned()]))]
        {
            let items = start(name, 1).await.unwrap();
            assert_eq!(find(&items, "tag", "x").await.unwrap(), ["a"]);
            sleep(5 * SECOND).await;
            assert_eq!(find(&items, name, "2").await, expected);
        }
    });
}

async fn doctor_reports(node: &Node, kind: &str) -> bool {
    node.diagnose().await.findings.iter().any(|finding| finding.kind == kind)
}

#[test]
fn doctor_reports_an_incomplete_index_until_the_backfill_ends() {
    each_seed([0], |seed| async move {
        let store = MemoryStore::new();
        let mesh = Mesh::builder().nodes(2).seed(seed);
        let mesh = mesh
            .furnish(move |site, node| node.serve(server(store.clone(), site.number() > 0)))
            .build()
            .await;
        let node = &mesh.node(1);
        set_all(node, 0..24, 0).await;
        sleep(60 * SECOND).await;
        assert!(doctor_reports(node, "index_incomplete").await);
        mesh.crash(0);
        sleep(120 * SECOND).await;
        assert!(!doctor_reports(node, "index_incomplete").await);
    });
}

#[test]
fn doctor_reports_a_changed_index_function() {
    each_seed([0], |seed| async move {
        let store = MemoryStore::new();
        for plus in [0, 1] {
            let store = store.clone();
            let mesh = Mesh::builder().nodes(1).seed(seed).furnish(move |_, node| {
                node.serve(server(store.clone(), false).index("count", move |tags| tags.len() + plus))
            });
            let mesh = mesh.build().await;
            set_all(&mesh.node(0), 0..1, 0).await;
            sleep(5 * SECOND).await;
            assert_eq!(doctor_reports(&mesh.node(0), "index_changed").await, plus == 1);
            mesh.crash(0);
        }
    });
}

size::also_in_full!(
    find_equals_a_filtered_export_after_faults_beside_a_program_without_the_index,
    a_file_answers_completely_after_an_upgrade_a_rollback_and_an_import
);
