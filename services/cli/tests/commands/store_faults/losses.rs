//! Stores that are missing, replaced, outdated, damaged, read-only or another mesh's.

use std::{fs, path::PathBuf, time::Duration};

use qmesh_services::mailbox::STORE_RECORD;
use qmesh_test_support::{files::move_file, process::STEP_TIMEOUT, wait::eventually};
use serde_json::Value;

use super::{
    Scene,
    users::{Confirmed, assert_no_write_is_confirmed, write_each, write_each_until_confirmed},
};

const NODES: [&str; 3] = ["counters", "replicas", "post"];
/// The nodes that keep running if they cannot open a store. `qmesh mailbox serve` exits.
const DURABLE_NODES: [&str; 2] = ["counters", "replicas"];
const DURABLE_SERVICES: [&str; 3] = ["tests.Counter", "replica.MapOwner", "replica.DocumentOwner"];

pub(super) async fn a_missing_store_is_refused_until_it_is_accepted_for_a_backup(mut scene: Scene) {
    let confirmed = scene.start_with_users().await.stop().await;
    backups(&scene, "export").await;
    scene.kill().await;
    files(&scene, ".db").iter().for_each(|file| fs::remove_file(file).unwrap());
    if scene.has_database() {
        scene
            .database()
            .sql("SET client_min_messages = error; DROP SCHEMA public CASCADE; CREATE SCHEMA public");
    }
    // At the second start, the new stores are replacements.
    for _ in 0..2 {
        scene.kill().await;
        let caller = scene.start().await;
        not_ready(&scene, &NODES, "is missing or was replaced").await;
        assert_no_write_is_confirmed(caller).await;
    }
    scene.accepted = ids_of(&scene, "store_refused", DURABLE_SERVICES.len()).await;
    assert_eq!(scene.host.run(&["mailbox", "forget", "post"]).await.code, 0);
    scene.kill().await;
    let caller = scene.start().await;
    ready(&scene).await;
    backups(&scene, "import").await;
    assert_eq!(Box::pin(Confirmed::read(&caller)).await, confirmed);
}

pub(super) async fn a_lost_setting_confirms_nothing_until_it_is_back(mut scene: Scene) {
    let confirmed = scene.start_with_users().await.stop().await;
    scene.use_files();
    for _ in 0..2 {
        scene.kill().await;
        let caller = scene.start().await;
        not_ready(&scene, &NODES, "another store before").await;
        assert_no_write_is_confirmed(caller).await;
    }
    // The node with the wrong store runs first.
    scene.use_database();
    let url = scene.database().url();
    let _right = scene.host.start(&["map", "serve", "--name", "right", "--state-store", &url]).await;
    let gives_way = |found: &Value| found.to_string().contains("replicas refuses to serve");
    scene.host.eventually_with_code(&["doctor", "--node", "right"], gives_way).await;
    scene.kill().await;
    assert_eq!(Box::pin(Confirmed::read(&scene.start().await)).await, confirmed);
}

pub(super) async fn exports_and_imports_move_the_data_to_files_without_a_flag(mut scene: Scene) {
    let confirmed = scene.start_with_users().await.stop().await;
    backups(&scene, "export").await;
    scene.kill().await;
    scene.use_files();
    let caller = scene.start().await;
    ids_of(&scene, "store_refused", DURABLE_SERVICES.len()).await;
    not_ready(&scene, &NODES, "another store before").await;
    backups(&scene, "import").await;
    assert_eq!(Box::pin(Confirmed::read(&caller)).await, confirmed);
    ready(&scene).await;
    caller.shutdown().await;
    scene.kill().await;
    assert_eq!(Box::pin(Confirmed::read(&scene.start().await)).await, confirmed);
}

pub(super) async fn an_older_copy_is_reported_until_it_is_accepted(mut scene: Scene) {
    scene.start_with_users().await.stop().await;
    scene.kill().await;
    for file in files(&scene, ".db") {
        fs::copy(&file, file.with_extension("copy")).unwrap();
    }
    if scene.has_database() {
        scene.database().sql("CREATE DATABASE copy TEMPLATE postgres");
    }
    write_each(scene.start().await).await;
    scene.kill().await;
    files(&scene, ".copy").iter().for_each(|copy| move_file(copy, copy.with_extension("db")));
    if scene.has_database() {
        scene.connect_to(&format!("{} dbname=copy", scene.database().url()));
    }
    let mut ids = String::new();
    for _ in 0..2 {
        write_each(scene.start().await).await;
        ids = ids_of(&scene, "store_rolled_back", DURABLE_SERVICES.len() + 1).await;
        scene.kill().await;
    }
    for accepted in [ids, String::new()] {
        scene.accepted = accepted;
        write_each(scene.start().await).await;
        ids_of(&scene, "store_rolled_back", 0).await;
        scene.kill().await;
    }
}

pub(super) async fn a_copy_of_a_running_store_is_older_after_a_write_and_a_stop(mut scene: Scene) {
    let restore = copy_between_writes(&mut scene).await;
    scene.stop().await;
    restore(&scene);
    assert_the_stores_are_older(scene).await;
}

pub(super) async fn a_copy_of_a_running_store_is_older_after_a_write_and_a_crash(mut scene: Scene) {
    let restore = copy_between_writes(&mut scene).await;
    scene.kill().await;
    restore(&scene);
    assert_the_stores_are_older(scene).await;
}

/// Only the generation is synced, so the recorded positions may be lost.
pub(super) async fn a_copy_is_older_after_a_later_crash_of_the_host(mut scene: Scene) {
    let restore = copy_between_writes(&mut scene).await;
    // Each node checks its stores every 2 s.
    tokio::time::sleep(Duration::from_secs(5)).await;
    scene.kill().await;
    crash_the_host(&scene);
    restore(&scene);
    assert_the_stores_are_older(scene).await;
}

pub(super) async fn only_a_crash_of_the_host_leaves_a_doubt_about_the_last_writes(mut scene: Scene) {
    write_each(scene.start().await).await;
    scene.stop().await;
    crash_the_host(&scene);
    assert_eq!(warnings_at_start(&mut scene).await, 0, "after a stop");
    assert_eq!(warnings_at_start(&mut scene).await, 0, "after a crash of the process");
    crash_the_host(&scene);
    assert_eq!(warnings_at_start(&mut scene).await, 2);
}

/// Counts the warnings of a crash of the host for maps and documents, and kills the nodes after a write.
async fn warnings_at_start(scene: &mut Scene) -> usize {
    write_each(scene.start().await).await;
    let logs = scene.host.run(&["logs", "--node", "replicas", "--of", "replicas", "may have crashed"]).await;
    assert_eq!(logs.code, 0, "{logs:?}");
    scene.kill().await;
    logs.stdout.matches("may have crashed").count()
}

/// Loses the unsynced files of the nodes, and changes the id of the boot.
fn crash_the_host(scene: &Scene) {
    files(scene, ".position").iter().for_each(|file| fs::write(file, "").unwrap());
    for file in files(scene, ".json") {
        fs::write(&file, fs::read_to_string(&file).unwrap().replace(r#""boot":""#, r#""boot":"0"#)).unwrap();
    }
}

pub(super) async fn the_latest_copy_takes_a_write_without_a_finding(mut scene: Scene) {
    let restore_older = copy_between_writes(&mut scene).await;
    scene.kill().await;
    let restore_latest = copy(&scene);
    restore_older(&scene);
    let caller = scene.start().await;
    ids_of(&scene, "store_rolled_back", DURABLE_SERVICES.len() + 1).await;
    caller.shutdown().await;
    scene.kill().await;
    restore_latest(&scene);
    write_each(scene.start().await).await;
    ids_of(&scene, "store_rolled_back", 0).await;
}

pub(super) async fn only_the_latest_copy_ends_the_finding(mut scene: Scene) {
    let restore_older = copy_between_writes(&mut scene).await;
    scene.kill().await;
    let restore_latest = copy(&scene);
    let all = DURABLE_SERVICES.len() + 1;
    for (restore, findings) in
        [(&restore_older, all), (&restore_older, all), (&restore_latest, 0), (&restore_older, all)]
    {
        restore(&scene);
        let caller = scene.start().await;
        ready(&scene).await;
        ids_of(&scene, "store_rolled_back", findings).await;
        caller.shutdown().await;
        scene.kill().await;
    }
}

pub(super) async fn the_latest_copy_lacks_a_write_to_an_older_one(mut scene: Scene) {
    let restore_older = copy_between_writes(&mut scene).await;
    // The store is ahead of the older copy even after that has taken a write.
    write_each(scene.caller().await).await;
    scene.kill().await;
    let restore_latest = copy(&scene);
    restore_older(&scene);
    write_each(scene.start().await).await;
    scene.kill().await;
    crash_the_host(&scene);
    restore_latest(&scene);
    let caller = scene.start().await;
    scene.accepted = ids_of(&scene, "store_rolled_back", DURABLE_SERVICES.len() + 1).await;
    caller.shutdown().await;
    scene.kill().await;
    write_each(scene.start().await).await;
    ids_of(&scene, "store_rolled_back", 0).await;
}

pub(super) async fn the_latest_copy_lacks_a_write_right_after_a_rollback(mut scene: Scene) {
    let restore_older = copy_between_writes(&mut scene).await;
    let (caller, restore_latest) = (scene.caller().await, copy(&scene));
    restore_older(&scene);
    write_each_until_confirmed(caller).await;
    scene.kill().await;
    // This start records the rollback in the older copy, and writes nothing.
    scene.start().await.shutdown().await;
    ids_of(&scene, "store_rolled_back", DURABLE_SERVICES.len() + 1).await;
    scene.kill().await;
    restore_latest(&scene);
    assert_the_stores_are_older(scene).await;
}

pub(super) async fn an_older_copy_confirms_no_write_that_its_node_cannot_record(mut scene: Scene) {
    let restore = copy_between_writes(&mut scene).await;
    scene.kill().await;
    restore(&scene);
    let caller = scene.start().await;
    ready(&scene).await;
    // Even root cannot replace a directory with a file.
    for record in records(&scene) {
        fs::remove_file(&record).unwrap();
        fs::create_dir(record).unwrap();
    }
    assert_no_write_is_confirmed(caller).await;
}

/// Only the generations change here, as when a proxy leads an idle node to a stale clone for a while.
pub(super) async fn a_return_to_the_latest_copy_ends_the_finding_of_an_idle_node(mut scene: Scene) {
    write_each(scene.start().await).await;
    scene.stop().await;
    let caller = scene.start().await;
    ready(&scene).await;
    scene.database().sql(
        r#"CREATE TABLE latest AS TABLE qmesh_stores;
           UPDATE qmesh_stores SET service = regexp_replace(service, '"generation":\d+', '"generation":1')"#,
    );
    ids_of(&scene, "store_rolled_back", DURABLE_SERVICES.len()).await;
    scene.database().sql(
        "UPDATE qmesh_stores SET service = latest.service FROM latest WHERE qmesh_stores.id = latest.id",
    );
    ids_of(&scene, "store_rolled_back", 0).await;
    write_each(caller).await;
    scene.kill().await;
    write_each(scene.start().await).await;
    ids_of(&scene, "store_rolled_back", 0).await;
}

/// As after the replacement of a pod that has no volume.
pub(super) async fn a_node_without_a_record_reports_a_copy_that_was_found_older(mut scene: Scene) {
    let restore = copy_between_writes(&mut scene).await;
    scene.stop().await;
    crash_the_host(&scene);
    restore(&scene);
    scene.start().await.shutdown().await;
    ready(&scene).await;
    scene.kill().await;
    records(&scene).iter().for_each(|record| fs::remove_file(record).unwrap());
    assert_the_stores_are_older(scene).await;
}

pub(super) async fn an_import_ends_the_finding_also_for_a_node_that_was_down(mut scene: Scene) {
    let restore = copy_between_writes(&mut scene).await;
    scene.kill().await;
    let records = [files(&scene, ".position"), records(&scene)].concat().into_iter();
    let records = Vec::from_iter(records.map(|file| (fs::read(&file).unwrap(), file)));
    restore(&scene);
    let caller = scene.start().await;
    ready(&scene).await;
    backups(&scene, "export").await;
    for (service, node) in DURABLE_SERVICES.into_iter().zip(["counters", "replicas", "replicas"]) {
        scene.host.json(&["state", "import", service, service, "--replace", "--node", node]).await;
    }
    caller.shutdown().await;
    scene.kill().await;
    records.iter().for_each(|(content, file)| fs::write(file, content).unwrap());
    write_each(scene.start().await).await;
    // The one of the mailboxes remains.
    ids_of(&scene, "store_rolled_back", 1).await;
}

pub(super) async fn a_database_that_loses_the_last_write_under_its_nodes_is_older(mut scene: Scene) {
    let restore = copy_between_writes(&mut scene).await;
    restore(&scene);
    ids_of(&scene, "store_rolled_back", DURABLE_SERVICES.len() + 1).await;
    // The same copy again, which lacks the nodes' note of the rollback.
    restore(&scene);
    assert_the_findings_last(&scene).await;
    // As in a copy from before the upgrade from 0.1.3.
    scene.database().sql(
        r#"UPDATE qmesh_stores SET service = regexp_replace(service, '"generation":\d+', '"generation":null')"#,
    );
    assert_the_findings_last(&scene).await;
}

async fn assert_the_findings_last(scene: &Scene) {
    // Each node checks its stores every 2 s.
    tokio::time::sleep(Duration::from_secs(5)).await;
    ids_of(scene, "store_rolled_back", DURABLE_SERVICES.len() + 1).await;
}

/// Other nodes may have advanced the generation of such a copy.
pub(super) async fn a_database_without_the_last_session_of_a_mailbox_node_is_older(mut scene: Scene) {
    write_each(scene.start().await).await;
    scene.kill().await;
    // A session without a write does not count.
    scene.start().await.shutdown().await;
    ready(&scene).await;
    scene.kill().await;
    scene.database().sql("DELETE FROM qmesh_mailboxes WHERE starts_with(name, 'qmesh commits of')");
    write_each(scene.start().await).await;
    ids_of(&scene, "store_rolled_back", 1).await;
}

pub(super) async fn a_copy_with_every_write_is_not_older_after_a_crash(mut scene: Scene) {
    write_each(scene.start().await).await;
    scene.kill().await;
    let restore = copy(&scene);
    restore(&scene);
    write_each(scene.start().await).await;
    ids_of(&scene, "store_rolled_back", 0).await;
}

/// Puts the copies of all stores back.
type Restore = Box<dyn Fn(&Scene) + Send + Sync>;

fn copy(scene: &Scene) -> Restore {
    let copies = Vec::from_iter(files(scene, ".db").into_iter().map(|file| (fs::read(&file).unwrap(), file)));
    let script = scene.has_database().then(|| scene.database().dump());
    Box::new(move |scene| {
        copies.iter().for_each(|(content, file)| fs::write(file, content).unwrap());
        script.as_ref().inspect(|script| scene.database().sql(script));
    })
}

async fn copy_between_writes(scene: &mut Scene) -> Restore {
    write_each(scene.start().await).await;
    let caller = scene.caller().await;
    scene.signal("STOP");
    let restore = copy(scene);
    scene.signal("CONT");
    write_each(caller).await;
    restore
}

/// The second start shows that the finding is stored.
async fn assert_the_stores_are_older(mut scene: Scene) {
    for _ in 0..2 {
        let caller = scene.start().await;
        ids_of(&scene, "store_rolled_back", DURABLE_SERVICES.len() + 1).await;
        caller.shutdown().await;
        scene.kill().await;
    }
}

pub(super) async fn another_mesh_is_refused_until_it_accepts_the_stores(mut scene: Scene) {
    let confirmed = scene.start_with_users().await.stop().await;
    scene.kill().await;
    // The new mesh has the same name, and knows nothing of the stores.
    fs::remove_dir_all(scene.host.path().join(".qmesh/authority")).unwrap();
    [".pem", ".json"]
        .iter()
        .flat_map(|end| files(&scene, end))
        .for_each(|file| fs::remove_file(file).unwrap());
    scene.host.json(&["ca", "init"]).await;
    let refusal = scene.mailbox_refusal().await;
    assert!(refusal.contains("belongs to another mesh"), "{refusal}");
    let caller = scene.start().await;
    not_ready(&scene, &DURABLE_NODES, "belongs to another mesh").await;
    assert_no_write_is_confirmed(caller).await;
    let refused = ids_of(&scene, "store_refused", DURABLE_SERVICES.len()).await;
    for accepted in [format!("{refused},{}", ids_in(&refusal)), String::new()] {
        scene.kill().await;
        scene.accepted = accepted;
        let caller = scene.start().await;
        assert_eq!(Box::pin(Confirmed::read(&caller)).await, confirmed);
        caller.shutdown().await;
    }
}

pub(super) async fn a_store_that_is_replaced_under_its_node_confirms_nothing(mut scene: Scene) {
    let confirmed = scene.start_with_users().await.stop().await;
    let caller = scene.caller().await;
    assert_eq!(Box::pin(Confirmed::read(&caller)).await, confirmed);
    for file in files(&scene, ".db") {
        let (path, copy) = (file.to_str().unwrap(), file.with_extension("copy"));
        for export in [&["mailbox", "export"][..], &["state", "export", "tests.Counter"]] {
            let run = scene.host.run(&[export, &[path, "--force"]].concat()).await;
            assert!(run.code == 2 && run.stderr.contains("the file of a store"), "{run:?}");
        }
        fs::copy(&file, &copy).unwrap();
    }
    files(&scene, ".copy").iter().for_each(|copy| move_file(copy, copy.with_extension("db")));
    if scene.has_database() {
        scene.database().sql("TRUNCATE qmesh_stores, qmesh_entities, qmesh_mailboxes");
    }
    assert_no_write_is_confirmed(caller).await;
    if scene.has_database() {
        not_ready(&scene, &NODES, "not the database that the node started with").await;
        assert_ne!(scene.host.run(&["state", "export", "tests.Counter", "-"]).await.code, 0);
    } else {
        not_ready(&scene, &NODES, "deleted or replaced").await;
        backups(&scene, "export").await;
    }
}

pub(super) async fn a_damaged_file_confirms_nothing_and_does_not_open_again(mut scene: Scene) {
    let confirmed = scene.start_with_users().await.stop().await;
    let caller = scene.caller().await;
    assert_eq!(Box::pin(Confirmed::read(&caller)).await, confirmed);
    for file in files(&scene, ".db") {
        fs::File::options().write(true).open(file).unwrap().set_len(1 << 20).unwrap();
    }
    assert_no_write_is_confirmed(caller).await;
    not_ready(&scene, &NODES, "truncated").await;
    scene.kill().await;
    assert!(scene.mailbox_refusal().await.contains("qmesh mailbox verify"));
    let caller = scene.start().await;
    not_ready(&scene, &DURABLE_NODES, "qmesh state verify").await;
    assert_no_write_is_confirmed(caller).await;
}

pub(super) async fn a_node_is_not_ready_while_it_may_not_write(mut scene: Scene) {
    scene.database().sql("CREATE ROLE keeper LOGIN; GRANT CREATE ON SCHEMA public TO keeper");
    scene.connect_to(&format!("{} user=keeper", scene.database().url()));
    let confirmed = scene.start_with_users().await.stop().await;
    scene.database().sql("REVOKE INSERT ON qmesh_rows, qmesh_entities FROM keeper");
    not_ready(&scene, &NODES, "permission denied").await;
    scene.database().sql("GRANT INSERT ON qmesh_rows, qmesh_entities TO keeper");
    ready(&scene).await;
    assert_eq!(Box::pin(Confirmed::read(&scene.caller().await)).await, confirmed);
}

/// The files of all nodes whose names have this end.
fn files(scene: &Scene, end: &str) -> Vec<PathBuf> {
    let list = |directory: PathBuf| directory.read_dir().unwrap().map(|entry| entry.unwrap().path());
    let all = list(scene.host.path().join(".qmesh/nodes")).filter(|it| it.is_dir()).flat_map(list);
    all.filter(|file| file.to_str().unwrap().ends_with(end)).collect()
}

/// The files in which the nodes record their stores.
fn records(scene: &Scene) -> Vec<PathBuf> {
    let mut records = files(scene, ".json");
    records.retain(|file| file.file_name().unwrap().to_str().unwrap().starts_with("store-"));
    [records, files(scene, STORE_RECORD)].concat()
}

async fn backups(scene: &Scene, verb: &str) {
    scene.host.json(&["mailbox", verb, "mail", "--node", "post"]).await;
    for (service, node) in DURABLE_SERVICES.into_iter().zip(["counters", "replicas", "replicas"]) {
        scene.host.json(&["state", verb, service, service, "--node", node]).await;
    }
}

async fn not_ready(scene: &Scene, nodes: &[&str], reason: &str) {
    for node in nodes {
        wait_for_health(scene, node, 1, reason).await;
    }
}

async fn ready(scene: &Scene) {
    for node in NODES {
        wait_for_health(scene, node, 0, "").await;
    }
}

async fn wait_for_health(scene: &Scene, node: &str, code: i32, reason: &str) {
    eventually(STEP_TIMEOUT, &format!("the health of {node} is {code} {reason}"), async || {
        let run = scene.host.run(&["health", "--node", node, "-o", "json"]).await;
        eprintln!("{run:?}");
        run.code == code && run.stderr.contains(reason)
    })
    .await;
}

/// The ids that `doctor` advises to accept, once it has `count` findings of this kind.
async fn ids_of(scene: &Scene, kind: &str, count: usize) -> String {
    let advice = |status: &Value| {
        let found = status["findings"].as_array().unwrap().iter().filter(|it| it["kind"] == kind);
        Vec::from_iter(found.map(|it| ids_in(it["advice"].as_str().unwrap())))
    };
    let has_all = |status: &_| advice(status).len() == count;
    advice(&scene.host.eventually_with_code(&["doctor", "--node", "replicas"], has_all).await.1).join(",")
}

fn ids_in(advice: &str) -> String {
    advice.split_once("--accept-store ").unwrap().1.split_once('`').unwrap().0.to_owned()
}
