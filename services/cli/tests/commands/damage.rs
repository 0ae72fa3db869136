//! How a node and `verify` handle a damaged file.

use qmesh_test_support::files::move_file;
use serde_json::{Value, json};

use crate::host::{Host, NodeProcess};

async fn start_mailbox_node(host: &Host, file: &str) -> NodeProcess {
    let node = host.start(&["mailbox", "serve", "--name", "post", "--file", file]).await;
    host.eventually(&["services"], |services| services.to_string().contains("mailbox.Mailbox")).await;
    node
}

/// Runs a `mailbox` subcommand on the mailbox `cli`, and counts the messages that it prints.
async fn count(host: &Host, args: &[&str]) -> usize {
    let run = host.run(&[&["mailbox"], args, &["cli", "-o", "json"]].concat()).await;
    assert_eq!(run.code, 0, "{run:?}");
    run.stdout.lines().count()
}

async fn verify(host: &Host, args: &[&str]) -> (i32, Value) {
    let run = host.run(&[&["mailbox", "verify", "-o", "json"], args].concat()).await;
    (run.code, serde_json::from_str(&run.stdout).unwrap())
}

#[tokio::test]
async fn a_flipped_bit_loses_one_message_and_a_lost_page_needs_salvage() {
    let host = Host::new();
    let path = |name| host.path().join(name).to_str().unwrap().to_owned();
    let (file, headless, new) = (path("file"), path("headless"), path("new"));
    let first = start_mailbox_node(&host, &file).await;
    for number in 1..=20 {
        host.json(&["mailbox", "send", "cli", &format!("payload-{number:02}")]).await;
    }
    let in_use = host.run(&["mailbox", "verify", &file]).await;
    assert!(in_use.code == 1 && in_use.stderr.contains("in use"), "{in_use:?}");
    first.signal("KILL");
    first.exited().await;
    assert_eq!(verify(&host, &[&file]).await.0, 0);

    let mut bytes = std::fs::read(&file).unwrap();
    // A checkpoint copies a row from the journal into the tables.
    while let Some(third) = bytes.windows(10).position(|text| text == b"payload-03") {
        bytes[third] ^= 1;
    }
    std::fs::write(&file, &bytes).unwrap();
    let (code, found) = verify(&host, &[&file]).await;
    assert_eq!((code, &found["damaged_rows"], &found["problems"]), (1, &json!(1), &json!([])));
    let second = start_mailbox_node(&host, &file).await;
    assert_eq!(count(&host, &["receive", "--count", "19"]).await, 19);
    assert_eq!((count(&host, &["peek"]).await, count(&host, &["dead"]).await), (0, 1));
    second.signal("TERM");
    assert_eq!(second.exited().await, 0);

    bytes[..4096].fill(0);
    std::fs::write(&headless, &bytes).unwrap();
    let refused = host.run(&["mailbox", "serve", "--name", "post", "--file", &headless]).await;
    assert!(refused.code == 1 && refused.stderr.contains("qmesh mailbox verify"), "{refused:?}");
    let salvaged = host.run(&["mailbox", "verify", &headless, "--salvage", &new]).await;
    assert!(salvaged.code == 1 && salvaged.stdout.contains("so may mailbox settings"), "{salvaged:?}");
    assert!(std::fs::read(&headless).unwrap() == bytes);
    let again = host.run(&["mailbox", "verify", &headless, "--salvage", &new]).await;
    assert!(again.code == 1 && again.stderr.contains("exists already"), "{again:?}");
    move_file(&new, &file);
    let _third = start_mailbox_node(&host, &file).await;
    let forgotten = host.run(&["mailbox", "forget", "post"]).await;
    assert_eq!(forgotten.code, 0, "{forgotten:?}");
    assert_eq!(count(&host, &["peek", "--max", "99"]).await, 19);
}

#[tokio::test]
async fn a_state_file_of_a7e3c939_with_a_flipped_key_is_reported_and_salvaged() {
    let host = Host::new();
    let sample = include_bytes!("released/a7e3c939/state-replica.MapOwner.db.zst");
    let (mut bytes, file) = (zstd::decode_all(&sample[..]).unwrap(), host.path().join("file"));
    std::fs::write(&file, &bytes).unwrap();
    assert_eq!(host.json(&["state", "verify", "file"]).await["has_entities"], true);
    let key = bytes.windows(6).rposition(|text| text == b"colour").unwrap();
    bytes[key] ^= 1;
    std::fs::write(&file, &bytes).unwrap();
    let found = host.run(&["state", "verify", "file", "--salvage", "new"]).await;
    assert!(found.code == 1 && found.stdout.contains("rows between"), "{found:?}");
    assert!(found.stderr.contains("--accept-store") && std::fs::read(&file).unwrap() == bytes, "{found:?}");
    assert_eq!(host.json(&["state", "verify", "new"]).await["is_sound"], true);
}
