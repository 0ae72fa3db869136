//! The check that a token failed, and the log of these failures.

use std::{
    collections::HashMap,
    fmt,
    mem::{Discriminant, discriminant},
    panic::RefUnwindSafe,
    time::Duration,
};

use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::Instant;

use super::error::Unnamed;

/// Minimum interval between two log lines about the same check. The next line counts the omitted ones.
const LOG_EVERY: Duration = Duration::from_secs(5);
/// Maximum characters of a client's value that a log line quotes.
const QUOTED_CHARS_MAX: usize = 200;

/// The check that a token failed. It quotes only values that grant no access.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Rejection {
    #[error("it is not a known bearer token")]
    Unknown,
    #[error("it is neither a known bearer token nor a signed JWT")]
    Malformed,
    #[error("its header has `crit`, which demands an extension that is not supported")]
    Critical,
    #[error("its algorithm {0} is not supported")]
    Algorithm(Quoted),
    #[error("its issuer is {found}, not {expected:?}")]
    Issuer { found: Quoted, expected: String },
    #[error("its audience, the claim `{claim}`, is {found}, not {expected:?}")]
    Audience { claim: String, found: Quoted, expected: String },
    #[error("its claim `{0}` is missing or not a number")]
    Time(&'static str),
    #[error("it expired {0} s ago")]
    Expired(u64),
    #[error("it becomes valid only in {0} s; check the clocks")]
    Early(u64),
    #[error("the claim `{0}`, which names the caller, is missing, empty or not a string")]
    Name(String),
    #[error("its e-mail address is not verified: `email_verified` (or `xms_edov`) must be true")]
    UnverifiedEmail,
    #[error("no key of the key set verifies it; its key id is {0}")]
    UnknownKey(Quoted),
    #[error("its key {0} is not for the algorithm {1}")]
    KeyAlgorithm(Quoted, Quoted),
    #[error("its signature does not match its key {0}")]
    Signature(Quoted),
    #[error("its key is unknown, and the issuer's keys are unavailable")]
    KeysUnavailable,
}

/// A client's value as JSON, shortened and without control characters.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Quoted(String);

/// Logs rejections. Each check has its own rate limit, so that a flood of one kind hides no other.
#[derive(Default)]
pub(super) struct RejectionLog(Mutex<HashMap<Discriminant<Rejection>, Logged>>);

struct Logged {
    at: Instant,
    omitted: u64,
}

// === impl RejectionLog ===

impl RejectionLog {
    pub(super) fn report(&self, rejection: &Rejection) {
        if let Some(omitted) = self.pass(rejection, Instant::now()) {
            let omitted = (omitted > 0).then_some(omitted);
            tracing::warn!(target: "qmesh::callers", omitted, "a token is rejected: {rejection}");
        }
    }

    /// If the rejection may be logged now, returns how many of its kind were omitted before it.
    pub(super) fn pass(&self, rejection: &Rejection, now: Instant) -> Option<u64> {
        let (mut logged, kind) = (self.0.lock(), discriminant(rejection));
        if let Some(last) = logged.get_mut(&kind).filter(|last| now < last.at + LOG_EVERY) {
            last.omitted += 1;
            return None;
        }
        Some(logged.insert(kind, Logged { at: now, omitted: 0 }).map_or(0, |last| last.omitted))
    }
}

/// A panic can at most lose a count.
impl RefUnwindSafe for RejectionLog {}

// === impl Quoted ===

impl Quoted {
    pub(super) fn new(value: Option<&Value>) -> Self {
        let text = value.map_or_else(|| "missing".to_owned(), Value::to_string);
        Self(text.chars().filter(|character| !character.is_control()).take(QUOTED_CHARS_MAX).collect())
    }
}

impl fmt::Display for Quoted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

// === impl Unnamed ===

impl From<Rejection> for Unnamed {
    fn from(rejection: Rejection) -> Self {
        if rejection == Rejection::KeysUnavailable { Self::KeysUnavailable } else { Self::WrongToken }
    }
}
