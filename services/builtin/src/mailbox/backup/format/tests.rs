//! Tests that every modification of a backup is detected, and that records are validated like sends.

use futures_util::FutureExt as _;
use serde_json::{Value, json};

use super::*;
use crate::mailbox::PAYLOAD_BYTES_MAX;

fn read(backup: &[u8]) -> Result<Contents, BackupError> {
    verify(backup).now_or_never().unwrap()
}

fn message(mailbox: &str, at: u64) -> Value {
    json!({ "message": {
        "mailbox": mailbox, "seq": { "at": at, "origin": 1 }, "sender": "node/ada", "id": "1", "unix_ms": 1,
        "accepted_ms": 1, "expires_ms": 2, "lifetime_ms": 1, "attempts": 0, "payload": { "text": "100-EUR" },
    }})
}

fn valid_backup() -> Vec<u8> {
    let mut writer = Writer::new(7, 8);
    for record in [message("a", 1), message("a", 2), message("b", 1)] {
        writer.add(&serde_json::from_value(record).unwrap()).unwrap();
    }
    writer.finish();
    writer.take()
}

/// The error with which the reader rejects lines that have valid checksums.
fn rejection(records: &[Value]) -> String {
    let mut writer = Writer::new(7, 8);
    for record in records {
        writer.line(record);
    }
    writer.finish();
    read(&writer.take()).unwrap_err().to_string()
}

#[test]
fn a_backup_that_was_saved_on_windows_is_read() {
    let text = String::from_utf8(valid_backup()).unwrap();
    let saved = format!("{text}\n").replace('\n', "\r\n");
    assert_eq!(read(saved.as_bytes()).unwrap(), read(text.as_bytes()).unwrap());
}

#[test]
fn every_flipped_bit_and_every_truncation_is_rejected() {
    let backup = valid_backup();
    assert_eq!(read(&backup).unwrap(), Contents { mailboxes: 2, messages: 3, ..Contents::default() });
    for bit in 0..backup.len() * 8 {
        let mut flipped = backup.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        assert!(read(&flipped).is_err(), "{bit}");
    }
    for length in MAGIC.len()..backup.len() {
        assert!(matches!(read(&backup[..length]), Err(BackupError::Truncated { .. })), "{length}");
    }
    assert!(matches!(read(b""), Err(BackupError::NoBackup)));
}

#[test]
fn a_missing_duplicated_or_moved_line_is_reported_with_its_number() {
    let backup = valid_backup();
    let lines: Vec<_> = backup.split_inclusive(|byte| *byte == b'\n').collect();
    for (order, wrong) in
        [(&[0, 1, 3, 4][..], 3), (&[0, 1, 1, 2], 3), (&[0, 2, 1], 2), (&[0, 1, 2, 3, 4, 0], 6)]
    {
        let changed: Vec<_> = order.iter().flat_map(|line| lines[*line].iter().copied()).collect();
        assert!(
            matches!(read(&changed), Err(BackupError::Damaged { line, .. }) if line == wrong),
            "{order:?}"
        );
    }
}

#[test]
fn a_later_format_is_rejected_even_if_the_rest_of_its_header_is_unknown() {
    let error = read(br#"{"header":{"qmesh_mailbox_backup":12 and something new"#).unwrap_err();
    assert_eq!(
        error.to_string(),
        "the backup has format 12, and this version reads up to 1; use a later version"
    );
}

#[test]
fn records_are_validated_like_sent_messages() {
    let wrong = [
        ("mailbox", json!("a b"), "not a mailbox name"),
        ("mailbox", json!("a.dead"), "must not end with .dead"),
        ("id", json!(""), "the id of a message"),
        ("key", json!("k".repeat(257)), "the key of a message"),
        ("sender", json!("ada"), "node/NAME"),
        ("seq", json!({ "at": 0, "origin": 0 }), "this seq"),
        ("seq", json!({ "at": u64::MAX, "origin": 0 }), "this seq"),
        ("is_stuck", json!(true), "reason of a dead letter"),
        ("headers", json!({ "a": "b".repeat(16 << 10) }), "headers exceeds the limit"),
        ("payload", json!({ "base64": "?" }), "not base64"),
        ("payload", json!({ "text": "x".repeat(PAYLOAD_BYTES_MAX + 1) }), "payload exceeds the limit"),
        ("payload", json!({ "text": "x".repeat(6 << 20) }), "too long"),
        ("novelty", json!(1), "not a record of this format"),
    ];
    for (field, value, why) in wrong {
        let mut record = message("a", 1);
        record["message"][field] = value;
        let rejection = rejection(&[record]);
        assert!(rejection.contains("in line 2") && rejection.contains(why), "{field}: {rejection}");
    }
    let settings =
        |sender| json!({ "settings": { "mailbox": "a", "receivers": [], "senders": [sender], "topics": [] }});
    assert!(rejection(&[settings("ada")]).contains("names no callers"));
    assert!(rejection(&[message("a", 1), settings("node/ada")]).contains("out of order"));
    assert!(rejection(&[message("a", 1), message("b", 1), message("a", 2)]).contains("out of order"));
    assert!(rejection(&[message("a", 1)]).contains("the trailer's counts do not match"));
}
