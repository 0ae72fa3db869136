//! The fuzz target for the Qight command parser.

use crate::qight::envelope::Command;

/// Parses the bytes as the contents of one stream.
///
/// # Panics
/// If an envelope does not round-trip.
pub fn services_qight(bytes: &[u8]) {
    if let Some(Command::Send(envelope)) = Command::parse(bytes) {
        let mut written = b"SEND".to_vec();
        envelope.put(&mut written);
        assert!(bytes.starts_with(&written));
        drop(envelope.to_message(1 << 31).check());
    }
}
