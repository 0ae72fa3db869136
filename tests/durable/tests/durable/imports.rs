//! Backups that a service must not import.

use qmesh::{
    Caller, Codec, NodeRef,
    prelude::*,
    testing::{MemoryStore, Mesh},
};
use qmesh_durable_tests::services::{ListClient, ListServer, Values};
use serde_json::{Value, json};

use crate::admin::Admin;

async fn start() -> (Mesh, ListClient) {
    let store = MemoryStore::new();
    let lists = move || ListServer::per_key(|_| Values::default()).durable(store.clone());
    let mesh = Mesh::builder().nodes(1).furnish(move |_, node| node.serve(lists())).build().await;
    let list = mesh.client::<ListClient>(0).by_key("ada");
    (mesh, list)
}

#[tokio::test(start_paused = true)]
async fn a_foreign_later_or_damaged_backup_replaces_nothing() {
    let (mesh, list) = start().await;
    list.append(1).await.unwrap();
    let admin = Admin::of(&mesh, "state.test.List");
    let import = |lines| admin.send("import", json!({ "replace": true }), Some(lines));
    let backup = admin.call("export", json!({})).await.unwrap().as_array().unwrap().clone();
    list.append(2).await.unwrap();

    let (header, rest) = backup.split_first().unwrap();
    let after = |first: &[Value]| [first, rest].concat();
    for (lines, advice) in [
        (after(&[json!({ "backup": { "format": 99, "service": "test.List" } })]), "a later version"),
        (after(&[json!({ "backup": { "format": 1, "service": "test.Other" } })]), "edit its first line"),
        (after(&[]), "this is not a backup"),
        (after(&[header.clone(), json!({ "piece": { "data": "AAAA" } })]), "does not match its checksum"),
        (after(&[header.clone(), json!({ "piece": { "data": "?" } })]), "the backup is damaged"),
        ([&backup[..], rest].concat(), "continues after its last line"),
    ] {
        let error = import(lines).await.unwrap_err();
        assert!(error.contains(advice), "{error}");
        assert_eq!(list.read().await.unwrap(), [1, 2], "{advice}");
    }
    import(backup).await.unwrap();
    assert_eq!(list.read().await.unwrap(), [1]);
}

#[tokio::test(start_paused = true)]
async fn a_guest_can_neither_export_nor_import() {
    let (mesh, list) = start().await;
    list.append(1).await.unwrap();
    let eve = Caller::outside("eve").unwrap();
    let guest = Admin(NodeRef::from(&mesh.node(0)).raw("state.test.List", Codec::Json, &eve));
    let imported = guest.send("import", json!({ "replace": true }), Some(Vec::new())).await;
    for error in [guest.call("export", json!({})).await.unwrap_err(), imported.unwrap_err()] {
        assert!(error.contains("a certificate and a direct connection"), "{error}");
    }
    assert_eq!(list.read().await.unwrap(), [1]);
}
