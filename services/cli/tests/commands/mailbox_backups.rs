//! `qmesh mailbox export` and `import`: files, pipes, damage, and unavailable nodes.

use std::fs;

use qmesh_test_support::size;
use serde_json::{Value, json};

use crate::host::{Host, NodeProcess};

/// Starts mailbox nodes, and waits until they have discovered each other.
async fn start_mailbox_nodes(host: &Host, names: &[&str]) -> Vec<NodeProcess> {
    let mut nodes = Vec::new();
    for name in names {
        nodes.push(host.start(&["mailbox", "serve", "--name", name, "--owner", "client/cli=*"]).await);
    }
    let has_all_members =
        |report: &Value| report["members"].as_object().is_some_and(|all| all.len() == names.len());
    host.eventually(&["mailbox", "list"], |reports| has_all_members(&reports[0])).await;
    nodes
}

/// Sends a message to each of four mailboxes.
async fn send(host: &Host) {
    for number in 1..=4 {
        host.json(&["mailbox", "send", &format!("box{number}"), &format!("{number}00-EUR"), "--id", "a"])
            .await;
    }
}

/// Lists the backups and the temporary export files in the host's directory.
fn files(host: &Host) -> Vec<String> {
    let names =
        fs::read_dir(host.path()).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name.contains("export") || name.contains("jsonl")).collect()
}

#[tokio::test]
async fn a_backup_of_two_nodes_restores_another_mesh_from_a_file_or_a_pipe() {
    let (old, new) = (Host::new(), Host::new());
    let mut nodes = start_mailbox_nodes(&old, &["a", "b"]).await;
    send(&old).await;
    old.json(&["mailbox", "set", "box1", "--topic", "orders.>"]).await;
    assert_eq!(
        old.run_with_bytes(&["mailbox", "send", "large"], &vec![0xff; size::of(4 << 10, 4 << 20)]).await.code,
        0
    );
    let contents = json!({ "mailboxes": 5, "settings": 1, "messages": 5, "dead_letters": 0, "damaged": 0 });
    assert_eq!(old.json(&["mailbox", "export", "mail.jsonl"]).await, contents);
    let file = old.path().join("mail.jsonl");
    #[cfg(unix)]
    assert_eq!(std::os::unix::fs::MetadataExt::mode(&fs::metadata(&file).unwrap()) & 0o777, 0o600);
    assert_eq!(old.run(&["mailbox", "export", "mail.jsonl"]).await.code, 2);
    let refused = old.run(&["mailbox", "export", "-", "--as", "eve"]).await;
    assert!(refused.code == 6 && refused.stdout.is_empty(), "{refused:?}");
    let piped = old.run(&["mailbox", "export", "-"]).await;
    assert!(piped.code == 0 && piped.stderr.contains("exported 5 messages"), "{}", piped.stderr);
    assert_eq!(old.json(&["mailbox", "export", "mail.jsonl", "--force"]).await, contents);

    let (backup, killed) = (fs::read(&file).unwrap(), nodes.remove(1));
    killed.signal("KILL");
    killed.exited().await;
    let failed = old.run(&["mailbox", "export", "mail.jsonl", "--force", "--wait", "1s"]).await;
    assert!(failed.code == 1 && failed.stderr.starts_with("error: b"), "{failed:?}");
    assert!(files(&old) == ["mail.jsonl"] && fs::read(&file).unwrap() == backup);
    drop(nodes);

    assert_eq!(new.json(&["mailbox", "import", "--check", file.to_str().unwrap()]).await, contents);
    let _nodes = start_mailbox_nodes(&new, &["c"]).await;
    assert_eq!(new.json(&["mailbox", "import", file.to_str().unwrap()]).await["stored"], 5);
    let repeated = new.run_with_input(&["mailbox", "import", "-"], &piped.stdout).await;
    assert!(repeated.stdout.starts_with("0 messages stored, 5 already there"), "{repeated:?}");
    assert_eq!(new.run(&["mailbox", "fetch", "box3", "--raw"]).await.stdout, "300-EUR");
    assert_eq!(new.json(&["mailbox", "set", "box1"]).await["topics"], json!(["orders.>"]));
}

#[tokio::test]
async fn damage_in_a_backup_or_in_the_store_is_reported() {
    let host = Host::new();
    let serve = ["mailbox", "serve", "--name", "a", "--file", "store.db"];
    let node = host.start(&serve).await;
    send(&host).await;
    let backup = host.run(&["mailbox", "export", "-"]).await.stdout;
    node.signal("TERM");
    assert_eq!(node.exited().await, 0);
    let from_windows = format!("\u{feff}{}", backup.replace('\n', "\r\n"));
    let utf16: Vec<_> = from_windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for saved in [from_windows.as_bytes(), &utf16[..]] {
        let run = host.run_with_bytes(&["mailbox", "import", "--check", "-"], saved).await;
        assert_eq!(run.code, 0, "{run:?}");
    }
    for (wrong, why) in [
        (backup.replace("300-EUR", "\0"), "line 4: it is not UTF-8"),
        (backup.replace("300-EUR", "900-EUR"), "damaged in line 4"),
        (backup[..backup.len() - 1].to_owned(), "truncated after line 5"),
        (backup.replace("backup\":1", "backup\":2"), "use a later version"),
    ] {
        fs::write(host.path().join("wrong"), wrong).unwrap();
        let run = host.run(&["mailbox", "import", "wrong"]).await;
        assert!(
            run.code == 1 && run.stderr.contains(why) && run.stderr.contains("nothing was imported"),
            "{run:?}"
        );
    }

    let store = host.path().join("store.db");
    let mut bytes = fs::read(&store).unwrap();
    while let Some(at) = bytes.windows(7).position(|window| window == b"300-EUR") {
        bytes[at] = b'9';
    }
    fs::write(&store, bytes).unwrap();
    let _node = host.start(&serve).await;
    let run = host.run(&["mailbox", "export", "mail.jsonl"]).await;
    assert!(run.code == 1 && run.stderr.contains("lacks 1 message"), "{run:?}");
    let backup = fs::read_to_string(host.path().join("mail.jsonl")).unwrap();
    assert!(backup.contains(r#"{"damaged":{"mailbox":"box3""#) && !backup.contains("900-EUR"), "{backup}");
    let imported = host.json(&["mailbox", "import", "mail.jsonl"]).await;
    assert_eq!((&imported["present"], &imported["damaged"]), (&json!(3), &json!(1)));
    host.json(&["mailbox", "purge", "box3.dead", "--as", "box3"]).await;
    assert_eq!(host.json(&["mailbox", "export", "mail.jsonl", "--force"]).await["messages"], 3);
}

#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "needs `script` of util-linux"]
async fn an_export_shows_its_progress_on_a_terminal() {
    let host = Host::new();
    let _nodes = start_mailbox_nodes(&host, &["a", "b"]).await;
    send(&host).await;
    assert_eq!(host.run_with_bytes(&["mailbox", "send", "large"], &vec![0xff; 4 << 20]).await.code, 0);
    let shown = host.on_a_terminal("qmesh mailbox export mail.jsonl").await;
    assert!(String::from_utf8_lossy(&shown).contains(" of 5 messages"));
}

size::also_in_full!(a_backup_of_two_nodes_restores_another_mesh_from_a_file_or_a_pipe);
