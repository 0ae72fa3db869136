//! Encodes a lease as an opaque string. The string includes the mailbox, so any instance can settle the
//! lease.

use data_encoding::BASE64URL_NOPAD;

use crate::mailbox::{Lease, Seq, names::Name};

/// Encodes a lease on a message of this mailbox.
pub(super) fn write(mailbox: &str, Lease { seq, token }: Lease) -> String {
    let (at, origin, token) = (seq.at.to_be_bytes(), seq.origin.to_be_bytes(), token.to_be_bytes());
    BASE64URL_NOPAD.encode(&[&at[..], &origin, &token, mailbox.as_bytes()].concat())
}

/// Decodes a lease string into its mailbox and lease.
pub(super) fn read(text: &str) -> Option<(String, Lease)> {
    let bytes = BASE64URL_NOPAD.decode(text.as_bytes()).ok()?;
    let (at, rest) = bytes.split_first_chunk()?;
    let (origin, rest) = rest.split_first_chunk()?;
    let (token, mailbox) = rest.split_first_chunk()?;
    let mailbox = str::from_utf8(mailbox).ok().filter(|mailbox| Name::parse(mailbox).is_ok())?;
    let seq = Seq { at: u64::from_be_bytes(*at), origin: u32::from_be_bytes(*origin) };
    Some((mailbox.to_owned(), Lease { seq, token: u64::from_be_bytes(*token) }))
}

/// The fuzz target for lease strings and the positions of dead letters.
///
/// # Panics
/// If either does not round-trip.
#[cfg(any(test, feature = "__fuzzing"))]
pub fn services_lease(bytes: &[u8]) {
    use crate::mailbox::inspect::detail::{format_seq, parse_seq};

    if let Some(seq) = str::from_utf8(bytes).ok().and_then(parse_seq) {
        assert_eq!(parse_seq(&format_seq(seq)), Some(seq));
    }
    if let Some((mailbox, lease)) = str::from_utf8(bytes).ok().and_then(read) {
        assert_eq!(write(&mailbox, lease).as_bytes(), bytes);
    }
}
