//! `qmesh map`, on a development node.

use serde_json::{Value, json};

use crate::host::Host;

#[tokio::test]
async fn maps_work_without_configuration_and_survive_a_restart() {
    let host = Host::new();
    let dev = host.start(&["dev", "--no-mdns", "--metrics", "0"]).await;
    // It shares the first node's maps, and does not open a second store.
    let _second = host.start(&["dev", "--no-mdns", "--name", "second"]).await;
    let set =
        ["map", "set", "flags", "banner", r#"{"text":"Sale"}"#, "--if-revision", "0", "--node", "second"];
    assert_eq!(host.json(&set).await, json!({ "revision": 1 }));
    let conflict = host.run(&set).await;
    assert!(conflict.code == 4 && conflict.stderr.contains("has revision 1"), "{conflict:?}");
    let unquoted = host.run(&["map", "set", "flags", "banner", "Sale"]).await;
    assert!(unquoted.code == 2 && unquoted.stderr.contains("needs quotes"), "{unquoted:?}");

    let mut watch = host.spawn(&["map", "watch", "flags", "-o", "json"]);
    let mut next_kind =
        async || serde_json::from_str::<Value>(&watch.read_line().await.unwrap()).unwrap()["kind"].take();
    assert_eq!([next_kind().await, next_kind().await, next_kind().await], ["reset", "put", "current"]);
    assert_eq!(host.run(&["map", "add", "flags", "visits", "-3"]).await.stdout, "-3\n");
    assert_eq!(host.json(&["map", "delete", "flags", "banner"]).await, json!({ "revision": 3 }));
    assert_eq!([next_kind().await, next_kind().await], ["put", "delete"]);
    assert_eq!(host.run(&["map", "get", "flags", "banner"]).await.code, 4);
    assert_eq!(host.run(&["map", "get", "flags ", "visits"]).await.code, 0, "a name is trimmed");
    assert_eq!(host.run(&["map", "get", "flags", "visits "]).await.code, 4, "a key is not");
    let metrics = dev.metrics().await;
    let mut counts = metrics.lines().filter(|line| line.starts_with("qmesh_replicas_changes"));
    assert!(counts.any(|line| line.contains("\"map\"") && line.ends_with(" 3")), "{metrics}");

    dev.signal("TERM");
    assert_eq!(dev.exited().await, 0);
    let _dev = host.dev().await;
    let entries = host.json(&["map", "list", "flags", "--node", "dev"]).await;
    assert_eq!(entries, json!([{ "key": "visits", "value": -3, "revision": 2, "expires_ms": null }]));
}
