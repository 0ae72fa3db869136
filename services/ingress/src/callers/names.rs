//! Maps the subject of a JWT to a caller name.
//!
//! A subject that is a valid name stays as it is. Any other subject becomes `jwt.HINT.DIGEST`: the hint is
//! for people, and the digest of the whole subject makes the name unique. Rules and mailboxes store these
//! names, so the mapping must never change.

use data_encoding::BASE32_NOPAD;
use qmesh::Caller;

use super::validity::fingerprint;

/// The name reserved for unauthenticated callers. No token can have it.
pub(super) const ANONYMOUS: &str = "anonymous";
/// The names that no subject keeps. An issuer may let its users choose their own subjects.
const RESERVED: [&str; 3] = [ANONYMOUS, "cli", "console"];
/// The start of a derived name. It keeps such names from matching rules like `client/admin*`.
const PREFIX: &str = "jwt.";
/// Maximum characters of the subject that a derived name repeats.
const HINT_CHARS_MAX: usize = 32;
/// Length of the digest in a derived name, which has 130 bits.
const DIGEST_CHARS: usize = 26;

/// Returns the caller that a subject authenticates as.
pub(super) fn caller_of(subject: &str) -> Caller {
    // A subject that looks like a derived name is derived again, or it could impersonate another subject.
    let unchanged = Caller::outside(subject).filter(|_| !RESERVED.contains(&subject) && !is_derived(subject));
    unchanged.unwrap_or_else(|| {
        let legal =
            |c: char| if c.is_ascii_alphanumeric() || c == '-' { c.to_ascii_lowercase() } else { '_' };
        let hint: String = subject.chars().take(HINT_CHARS_MAX).map(legal).collect();
        let digest = BASE32_NOPAD.encode(&fingerprint(subject.as_bytes())).to_ascii_lowercase();
        Caller::outside(&format!("{PREFIX}{hint}.{}", &digest[..DIGEST_CHARS]))
            .expect("a derived name has at most 63 legal characters")
    })
}

/// Whether `name` has the form of a derived name.
pub(super) fn is_derived(name: &str) -> bool {
    let parts = name.strip_prefix(PREFIX).and_then(|rest| rest.split_once('.'));
    parts.is_some_and(|(_hint, digest)| {
        digest.len() == DIGEST_CHARS && digest.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'2'..=b'7'))
    })
}
