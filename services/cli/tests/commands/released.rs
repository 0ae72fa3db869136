//! Samples that the binary of a release has written. `tests/long released` runs the releases themselves.
//!
//! The nodes were stopped once and then killed, so half of the data is in the tables, and half in the journals.
//!
//! No test depends on the date. cc31c7e8 and 0.1.4 ran under faketime, ten minutes before the time at which the
//! clock of a test mesh starts. They share a CA, whose certificate was extended to 100 years with openssl, and whose
//! key is no secret.
//!
//! The nodes `post` and `maps` ran as in `serve`, and commands gave them what `check_contents` reads.
//! `mailbox-tables.sql` is from `pg_dump --inserts`, after the same commands with `--postgres`.

mod orders;
mod workflows;

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

use qmesh_test_support::postgres;
use serde_json::{Value, json};

use crate::host::{Host, NodeProcess};

const A7E3C939: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/commands/released/a7e3c939");
const CC31C7E8: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/commands/released/cc31c7e8");
const V0_1_4: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/commands/released/0.1.4");

fn host_of(release: &str) -> Host {
    let host = Host::new();
    unpack(&Path::new(release).join("data"), &host.path().join(".qmesh"));
    host
}

/// Copies samples of a7e3c939 into the directory of a node.
fn install(host: &Host, node: &str, files: &[&str]) {
    let directory = host.path().join(".qmesh/nodes").join(node);
    fs::create_dir_all(&directory).unwrap();
    for file in files {
        unpack(&Path::new(A7E3C939).join(file), &directory.join(file));
    }
}

/// Copies a file or a directory, and decompresses each `.zst`.
fn unpack(sample: &Path, copy: &Path) {
    if sample.is_dir() {
        fs::create_dir(copy).unwrap();
        fs::set_permissions(copy, fs::Permissions::from_mode(0o700)).unwrap();
        for entry in fs::read_dir(sample).unwrap() {
            let name = entry.unwrap().file_name();
            unpack(&sample.join(&name), &copy.join(&name));
        }
    } else if sample.extension().is_some_and(|extension| extension == "zst") {
        let content = zstd::decode_all(fs::File::open(sample).unwrap()).unwrap();
        fs::write(copy.with_extension(""), content).unwrap();
    } else {
        fs::copy(sample, copy).unwrap();
        fs::set_permissions(copy, fs::Permissions::from_mode(0o600)).unwrap();
    }
}

async fn serve(host: &Host) -> [NodeProcess; 2] {
    let post = host.start(&["mailbox", "serve", "--name", "post", "--owner", "*=*"]).await;
    let maps = host.start(&["map", "serve", "--name", "maps"]).await;
    for node in ["post", "maps"] {
        host.eventually(&["nodes", "--node", node], |nodes| nodes.as_array().unwrap().len() == 2).await;
    }
    [post, maps]
}

async fn check_contents(host: &Host) {
    check_mailbox(host).await;
    let entries = json!([
        { "key": "colour", "value": "green", "revision": 1, "expires_ms": null },
        { "key": "visits", "value": 7, "revision": 3, "expires_ms": null },
    ]);
    assert_eq!(host.json(&["map", "list", "flags"]).await, entries);
}

async fn check_mailbox(host: &Host) {
    let peeked = host.run(&["mailbox", "peek", "orders", "-o", "json"]).await;
    let fields = |line| {
        let message: Value = serde_json::from_str(line).unwrap();
        json!([message["id"], message["key"], message["headers"], message["payload"]["text"]])
    };
    assert_eq!(
        peeked.stdout.lines().map(fields).collect::<Vec<_>>(),
        [json!(["first", "k", { "a": "b" }, "a pear"]), json!(["second", null, {}, "a plum"])],
        "{peeked:?}"
    );
    assert_eq!(host.json(&["mailbox", "set", "orders"]).await["senders"], json!(["client/cli"]));
}

#[tokio::test]
async fn the_files_of_a7e3c939_open_whole() {
    let host = Host::new();
    install(&host, "post", &["mailboxes.db.zst", "mailboxes.json", "peers.json"]);
    install(&host, "maps", &["state-replica.MapOwner.db.zst", "state-replica.DocumentOwner.db.zst"]);
    let _nodes = serve(&host).await;
    check_contents(&host).await;
}

#[tokio::test]
async fn the_backups_of_a7e3c939_are_imported_whole() {
    let host = Host::new();
    let _nodes = serve(&host).await;
    host.json(&["mailbox", "import", &format!("{A7E3C939}/mailboxes.jsonl")]).await;
    host.json(&["state", "import", "replica.MapOwner", &format!("{A7E3C939}/maps.jsonl")]).await;
    check_contents(&host).await;
}

#[tokio::test]
async fn the_files_of_cc31c7e8_open_whole_in_their_own_mesh() {
    let host = host_of(CC31C7E8);
    let _nodes = serve(&host).await;
    check_contents(&host).await;
}

#[tokio::test]
async fn another_mesh_refuses_the_files_of_cc31c7e8() {
    let host = host_of(CC31C7E8);
    let owner = "root CA figdxiydkcazlmum";
    fs::remove_dir_all(host.path().join(".qmesh/authority")).unwrap();
    for node in ["post", "maps"] {
        fs::remove_file(host.path().join(format!(".qmesh/nodes/{node}/policy.json"))).unwrap();
    }
    let post = host.run(&["mailbox", "serve", "--name", "post", "-o", "json"]).await;
    assert!(post.code != 0 && post.stderr.contains(owner), "{post:?}");
    let _maps = host.start(&["map", "serve", "--name", "maps"]).await;
    host.eventually_with_code(&["doctor"], |findings| findings.to_string().contains(owner)).await;
}

#[tokio::test]
async fn a_change_under_a_grant_of_cc31c7e8_stays_in_force() {
    let host = host_of(CC31C7E8);
    let _node = host.start(&["serve", "echo.Echo", "--name", "maps"]).await;
    assert_eq!(host.json(&["policy", "status"]).await["applied"]["by"], "client/team");
    let call = host.run(&["call", "echo.Echo/say", r#"{"text":"hi"}"#, "-o", "json"]).await;
    assert!(call.code == 6 && call.stderr.contains("denies it"), "{call:?}");
}

#[tokio::test]
async fn the_files_of_0_1_4_open_whole_and_its_policy_stays_in_force() {
    let host = host_of(V0_1_4);
    let _nodes = serve(&host).await;
    check_contents(&host).await;
    let applied = fs::read_to_string(format!("{V0_1_4}/data/authority/applied-policy-dev.toml")).unwrap();
    assert_eq!(host.json(&["policy", "status"]).await["source"], applied);
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn the_mailbox_tables_of_0_1_4_in_postgres_open_whole() {
    let database = postgres::Server::start();
    database.sql(include_str!("released/0.1.4/mailbox-tables.sql"));
    let host = host_of(V0_1_4);
    fs::remove_dir_all(host.path().join(".qmesh/nodes")).unwrap();
    let url = database.url();
    let _post =
        host.start(&["mailbox", "serve", "--name", "post", "--owner", "*=*", "--postgres", &url]).await;
    check_mailbox(&host).await;
}
