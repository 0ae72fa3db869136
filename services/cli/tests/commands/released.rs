//! Samples that the binary of a release has written. `tests/long released` covers what needs the mesh's keys.
//!
//! The nodes were stopped once and then killed, so half of the data is in the tables, and half in the journals.

use std::{fs, path::Path};

use serde_json::{Value, json};

use crate::host::{Host, NodeProcess};

const SAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/commands/released/a7e3c939");

/// Copies samples into the directory of a node.
fn install(host: &Host, node: &str, files: &[&str]) {
    let directory = host.path().join(".qmesh/nodes").join(node);
    fs::create_dir_all(&directory).unwrap();
    for file in files {
        let sample = fs::read(Path::new(SAMPLES).join(file)).unwrap();
        match file.strip_suffix(".zst") {
            Some(name) => fs::write(directory.join(name), zstd::decode_all(&sample[..]).unwrap()).unwrap(),
            None => fs::write(directory.join(file), sample).unwrap(),
        }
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
    let entries = json!([
        { "key": "colour", "value": "green", "revision": 1, "expires_ms": null },
        { "key": "visits", "value": 7, "revision": 3, "expires_ms": null },
    ]);
    assert_eq!(host.json(&["map", "list", "flags"]).await, entries);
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
    host.json(&["mailbox", "import", &format!("{SAMPLES}/mailboxes.jsonl")]).await;
    host.json(&["state", "import", "replica.MapOwner", &format!("{SAMPLES}/maps.jsonl")]).await;
    check_contents(&host).await;
}
