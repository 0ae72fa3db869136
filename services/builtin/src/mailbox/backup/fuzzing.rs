//! The fuzz target for the reader of backups.

use futures_util::FutureExt as _;
use serde_json::value::RawValue;

use crate::mailbox::backup::{
    BackupError,
    format::{Reader, Writer},
    record::{Record, Restored},
};

/// Parses the bytes as a backup. Then adds valid line checksums, which a fuzzer could not guess, and parses
/// the result too.
///
/// # Panics
/// If a record that the reader accepted cannot be stored, or changes when it is stored and exported.
pub fn services_backup(bytes: &[u8]) {
    let mut writer = Writer::default();
    for line in bytes.split(|byte| *byte == b'\n') {
        if let Ok(object) = serde_json::from_slice::<&RawValue>(line) {
            writer.line(&object);
        }
    }
    for backup in [bytes, &writer.take()] {
        let _any_result = read(backup).now_or_never().expect("reading a slice never blocks");
    }
}

async fn read(backup: &[u8]) -> Result<(), BackupError> {
    let mut reader = Reader::open(backup).await?;
    while let Some(record) = reader.next().await? {
        if let Restored::Message(_, row) = record.restored().expect("the reader validated the record") {
            let exported = Record::of(record.position().0, &row)
                .expect("the row is intact")
                .expect("the row is a message");
            assert!(matches!(exported.restored(), Ok(Restored::Message(_, again)) if again == row));
        }
    }
    Ok(())
}
