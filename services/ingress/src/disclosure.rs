//! Decides which error text external clients get. Listeners pass every error from the mesh through here.

use std::{
    collections::BTreeSet,
    hash::{BuildHasher as _, RandomState},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use qmesh::{Code, Failure, NodeRef, Outcome, Reason};
use serde::Deserialize as _;
use serde_json::Value;
use tokio::time::Instant;

/// The period in which each cause that is withheld from external clients is logged once.
const CAUSE_LOG_PERIOD: Duration = Duration::from_mins(1);
/// Maximum withheld causes that are logged as warnings in one period. Further ones are logged at debug level.
const LOGGED_CAUSES_MAX: usize = 256;
/// Maximum size of an error's value from which a cause is removed. A larger value with a cause is omitted.
const REDACTED_BYTES_MAX: usize = 64 << 10;

/// The phrases that state an outcome.
const OUTCOME_PHRASES: [&str; 3] = ["not sent: ", "not executed: ", "outcome unknown: "];
/// The phrases by which a message is known to quote a cause. A service turns a [`Failure`] into text with a mere
/// `?`, also on nodes of earlier versions, so there is no other mark.
const QUOTATIONS: [&str; 10] = [
    "outcome unknown: ",
    ": not sent: ",
    ": not executed: ",
    " ran, but its call of ",
    " ran, but the outcome of its call of ",
    // A failure as `Debug` and as JSON.
    "FailureInner {",
    r#"{"outcome":""#,
    // The uncaught exceptions of grpcio.
    "Exception calling application: ",
    "Exception iterating responses: ",
    "Unexpected <class ",
];
/// Precedes the error of a layer, which has the same reason as a denial.
const LAYER_FAILED: &str = "a layer failed: ";
/// The start of a signature mismatch, which has the same reason as unreadable state.
const METHOD_DIFFERS: &str = "the method differs: ";
/// A message that states an outcome, but has no cause.
const MAILBOX_MOVING: &str = "not executed: the mailbox is moving to another node, or its node is starting";

/// Replaces the causes of errors, which may contain paths, addresses or panic messages, with a summary and an
/// id. The node's log has the cause under that id. Codes, reasons and outcomes never change.
#[derive(Debug)]
pub struct Disclosure {
    /// Derives the id from the cause. Its secret key keeps a client from testing guesses.
    ids: RandomState,
    /// The start of the current period, and the ids that were logged in it.
    logged: Mutex<(Instant, BTreeSet<u64>)>,
}

impl Disclosure {
    /// Returns the instance that a node's listeners share.
    #[must_use]
    pub fn of(node: &NodeRef) -> Arc<Self> {
        node.extension(Self::new)
    }

    fn new() -> Self {
        Self { ids: RandomState::new(), logged: Mutex::new((Instant::now(), BTreeSet::new())) }
    }

    /// Returns a failure for a client. It keeps its explanation only if that is about the client's request.
    #[must_use]
    pub fn failure(&self, failure: Failure) -> Failure {
        let detail = match (failure.code(), summary(&failure)) {
            (None, Some(summary)) if summary != failure.detail() => {
                self.withhold(summary, &failure.to_string(), failure.trace_id())
            }
            (code, _) => self.message(code, failure.detail()),
        };
        failure.redacted(detail)
    }

    /// Returns the message of a service's own error for a client. It passes unless it quotes a failure.
    #[must_use]
    pub fn message(&self, code: Option<Code>, text: &str) -> String {
        if !quotes_cause(code, text) {
            return text.to_owned();
        }
        let outcome =
            OUTCOME_PHRASES.into_iter().find(|outcome| text.starts_with(outcome)).unwrap_or_default();
        let summary = match code {
            _ if text.contains("the store failed") => "the store failed",
            _ if quotes_node_limit(text) => "the service is full",
            Some(Code::Unavailable) => "the service is unavailable",
            _ => "the service could not complete the call",
        };
        self.withhold(&format!("{outcome}{summary}"), text, None)
    }

    /// Returns the JSON value of a service's own error for a client, in its original shape. `text` is the error's
    /// original message. Returns `None` if the value may have a cause, but is too large or malformed.
    #[must_use]
    pub fn value(&self, code: Option<Code>, text: &str, json: Bytes) -> Option<Bytes> {
        let written = str::from_utf8(&json).ok()?;
        if !quotes_cause(code, text) && !quotes_cause(code, written) && !written.contains(r#""outcome""#) {
            return Some(json);
        }
        let original: Value = (json.len() <= REDACTED_BYTES_MAX).then(|| written.parse().ok())??;
        let mut value = original.clone();
        self.redact(code, Some(text).filter(|text| quotes_cause(code, text)), &mut value);
        Some(if value == original { json } else { value.to_string().into() })
    }

    fn redact(&self, code: Option<Code>, withheld: Option<&str>, value: &mut Value) {
        if value.get("outcome").is_some()
            && let Ok(failure) = Failure::deserialize(&*value)
        {
            *value = serde_json::json!(self.failure(failure));
            return;
        }
        match value {
            Value::String(part) => {
                // A single word is the name of a variant. The message may be truncated.
                let is_word = part.chars().all(|it| it.is_alphanumeric() || it == '_');
                let start = &part[..part.floor_char_boundary(64)];
                let whole = withheld.filter(|text| !is_word && text.contains(start));
                *part = self.message(code, whole.unwrap_or(part));
            }
            Value::Array(items) => items.iter_mut().for_each(|item| self.redact(code, withheld, item)),
            Value::Object(fields) => fields.values_mut().for_each(|field| self.redact(code, withheld, field)),
            _ => {}
        }
    }

    fn withhold(&self, summary: &str, cause: &str, trace: Option<&str>) -> String {
        let number = self.ids.hash_one(cause);
        let id = format!("{number:016x}");
        if self.is_news(number) {
            tracing::warn!(target: "qmesh::ingress", id, cause, trace, "an external call has failed");
        } else {
            tracing::debug!(target: "qmesh::ingress", id, cause, trace, "an external call has failed");
        }
        format!("{summary} (error id {id})")
    }

    fn is_news(&self, id: u64) -> bool {
        let (since, ids) = &mut *self.logged.lock();
        if since.elapsed() >= CAUSE_LOG_PERIOD {
            *since = Instant::now();
            ids.clear();
        }
        ids.len() < LOGGED_CAUSES_MAX && ids.insert(id)
    }
}

/// The replacement for a failure's explanation, or `None` if the explanation helps to correct the request.
fn summary(failure: &Failure) -> Option<&'static str> {
    let has_started = failure.outcome() == Outcome::Unknown;
    Some(match failure.reason() {
        Reason::BadArguments
        | Reason::TooLarge
        | Reason::UnknownMethod
        | Reason::UnknownCodec
        | Reason::Idle => return None,
        Reason::Incompatible if failure.detail().starts_with(METHOD_DIFFERS) => return None,
        Reason::Incompatible => "the service could not complete the call",
        // A rule has denied the call.
        Reason::Refused if !has_started && !failure.detail().contains(LAYER_FAILED) => return None,
        // The client reads too slowly, or exceeds its rate limit.
        Reason::Overloaded if has_started || failure.retry_after().is_some() => return None,
        Reason::Refused => "the call was refused",
        Reason::Overloaded => "the service is overloaded",
        Reason::DeadlineExceeded => "no answer before the deadline",
        Reason::Cancelled => "the call was aborted",
        Reason::ConnectionLost => "the connection to the service was lost",
        Reason::Panicked => "the handler panicked",
        Reason::BadReply => "the service's answer cannot be read",
        _ if has_started => "the service could not complete the call",
        _ => "the service is unavailable",
    })
}

fn quotes_cause(code: Option<Code>, text: &str) -> bool {
    let has_any = |phrases: &[&str]| phrases.iter().any(|phrase| text.contains(phrase));
    match code {
        _ if text == MAILBOX_MOVING => false,
        _ if has_any(&[LAYER_FAILED, "the stored document is unreadable: "]) || quotes_node_limit(text) => {
            true
        }
        // The service has found a fault in the request.
        Some(Code::InvalidArgument | Code::PermissionDenied | Code::ResourceExhausted) => false,
        Some(Code::Unknown | Code::Internal | Code::Unavailable | Code::DataLoss)
            if has_any(&OUTCOME_PHRASES) =>
        {
            true
        }
        _ => has_any(&QUOTATIONS),
    }
}

/// Whether a mailbox's error is about the capacity of its node, and not about the client's mailbox or upload.
fn quotes_node_limit(text: &str) -> bool {
    text.split_once("not executed: full: ").is_some_and(|(_, why)| {
        !(why.starts_with("the payload ") || (why.starts_with("the mailbox ") && why.contains(" has ")))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const CAUSE: &str = "/var/lib/secret.db: File too large";

    #[test]
    fn no_rendering_of_a_nested_failure_passes() {
        let disclosure = Disclosure::new();
        for outcome in ["NotSent", "NotExecuted", "Unknown"] {
            for caller in [None, Some("shop.Orders/place")] {
                let fields = json!({
                    "outcome": outcome, "reason": "Unavailable", "detail": CAUSE,
                    "service": "a.B", "method": "c", "endpoint": "secret-node", "caller": caller,
                });
                let failure = Failure::deserialize(&fields).unwrap();
                let as_json = serde_json::to_string(&failure).unwrap();
                for text in [failure.to_string(), format!("{failure:?}"), as_json, "no stock".to_owned()] {
                    let value = json!({ "kind": "unknown", "order": "a-1", "why": [text, fields] });
                    let value = disclosure.value(None, &text, value.to_string().into()).unwrap();
                    let value: Value = serde_json::from_slice(&value).unwrap();
                    let shown = format!("{value} {}", disclosure.message(None, &text));
                    assert!(!shown.contains("secret"), "{shown}");
                    let kept = [&value["kind"], &value["order"], &value["why"][1]["outcome"]];
                    assert_eq!(kept, ["unknown", "a-1", outcome]);
                }
            }
        }
    }

    #[test]
    fn causes_that_resemble_corrections_are_withheld() {
        let (disclosure, of_layer) = (Disclosure::new(), format!("a layer failed: {CAUSE}"));
        for (reason, detail) in [(Reason::Refused, of_layer.as_str()), (Reason::Incompatible, CAUSE)] {
            let shown = disclosure.failure(Failure::new(Outcome::NotExecuted, reason, detail.to_owned()));
            assert!(shown.reason() == reason && !shown.detail().contains("secret"), "{shown}");
        }
        for (code, text) in [
            (Some(Code::PermissionDenied), of_layer.as_str()),
            (Some(Code::ResourceExhausted), "not executed: full: the disk of secret has only 12 MiB free"),
            (None, "not executed: full: secret has 9 mailboxes"),
        ] {
            let value = disclosure.value(code, text, json!({ "message": text }).to_string().into()).unwrap();
            let shown = format!("{value:?} {}", disclosure.message(code, text));
            assert!(!shown.contains("secret"), "{shown}");
        }
    }

    #[test]
    fn declared_errors_and_corrections_pass() {
        let disclosure = Disclosure::new();
        for (code, text) in [
            (None, "the mail was not sent: no such address"),
            (Some(Code::Internal), "the oven is cold"),
            (Some(Code::Unavailable), MAILBOX_MOVING),
            (Some(Code::ResourceExhausted), "not executed: full: the mailbox a has 9 messages of 90 bytes"),
            (Some(Code::InvalidArgument), "a.B/c: not executed: the key is too long"),
        ] {
            assert_eq!(disclosure.message(code, text), text);
        }
        let value = Bytes::from(r#"{"outcome":"lost","stake":340282366920938463463374607431768211455}"#);
        assert_eq!(disclosure.value(None, "lost", value.clone()), Some(value));
        for (reason, detail) in [
            (Reason::BadArguments, "`id` is missing"),
            (Reason::Refused, "only operators may call this"),
            (Reason::Incompatible, "the method differs: the caller expects `a()`, the service has `a(u8)`"),
        ] {
            let failure = Failure::new(Outcome::NotExecuted, reason, detail);
            assert_eq!(disclosure.failure(failure.clone()), failure);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn each_cause_is_logged_once_in_a_period_and_a_flood_is_bounded() {
        let disclosure = Disclosure::new();
        assert!(disclosure.is_news(0) && !disclosure.is_news(0));
        assert_eq!((0..1000).filter(|id| disclosure.is_news(*id)).count(), LOGGED_CAUSES_MAX - 1);
        tokio::time::advance(CAUSE_LOG_PERIOD).await;
        assert!(disclosure.is_news(0));
    }
}
