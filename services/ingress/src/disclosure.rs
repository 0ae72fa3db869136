//! Decides which error text external clients get. Listeners pass every error from the mesh through here.

mod phrases;

use std::{
    collections::BTreeSet,
    hash::{BuildHasher as _, RandomState},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use qmesh::{Cause, Code, Failure, NodeRef, Outcome, Reason};
use serde::Deserialize as _;
use serde_json::Value;
use tokio::time::Instant;

/// The period in which each cause that is withheld from external clients is logged once.
const CAUSE_LOG_PERIOD: Duration = Duration::from_mins(1);
/// Maximum withheld causes that are logged as warnings in one period. Further ones are logged at debug level.
const LOGGED_CAUSES_MAX: usize = 256;
/// Maximum size of an error's value from which a cause is removed. A larger value with a cause is omitted.
const REDACTED_BYTES_MAX: usize = 64 << 10;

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
            (code, _) => self.marked_message(failure.marked_cause(), code, failure.detail()),
        };
        if failure.marked_cause().is_some_and(Cause::is_internal) {
            // The details may have a stack trace.
            return failure.with_status_details(Vec::new()).redacted(detail);
        }
        failure.redacted(detail)
    }

    /// Like [`marked_message`](Self::marked_message), for an error without a mark.
    #[must_use]
    pub fn message(&self, code: Option<Code>, text: &str) -> String {
        self.marked_message(None, code, text)
    }

    /// Returns the message of a service's own error for a client. `cause` is the error's
    /// [mark](qmesh::raw::OwnError::take_cause). Without one, the message passes unless it quotes a failure.
    #[must_use]
    pub fn marked_message(&self, cause: Option<Cause>, code: Option<Code>, text: &str) -> String {
        let Some(summary) = message_summary(cause, code, text) else { return text.to_owned() };
        self.withhold(&format!("{}{summary}", leading_outcome(text)), text, None)
    }

    /// Like [`marked_value`](Self::marked_value), for an error without a mark.
    #[must_use]
    pub fn value(&self, code: Option<Code>, text: &str, json: Bytes) -> Option<Bytes> {
        self.marked_value(None, code, text, json)
    }

    /// Returns the JSON value of a service's own error for a client, in its original shape. `text` is the error's
    /// original message. Returns `None` if the value may have a cause, but is too large or malformed.
    #[must_use]
    pub fn marked_value(
        &self,
        cause: Option<Cause>,
        code: Option<Code>,
        text: &str,
        json: Bytes,
    ) -> Option<Bytes> {
        let written = str::from_utf8(&json).ok()?;
        let withheld = message_summary(cause, code, text).map(|_| (text, cause));
        let may_have_cause =
            || message_summary(None, code, written).is_some() || written.contains(r#""outcome""#);
        if cause == Some(Cause::Public) || (withheld.is_none() && !may_have_cause()) {
            return Some(json);
        }
        let original: Value = (json.len() <= REDACTED_BYTES_MAX).then(|| written.parse().ok())??;
        let mut value = original.clone();
        self.redact(code, withheld, &mut value);
        Some(if value == original { json } else { value.to_string().into() })
    }

    /// `withheld` is the error's message and its mark, if the client does not get that message.
    fn redact(&self, code: Option<Code>, withheld: Option<(&str, Option<Cause>)>, value: &mut Value) {
        if value.get("outcome").is_some()
            && let Ok(failure) = Failure::deserialize(&*value)
        {
            // Serialization has dropped the mark of an uncaught error.
            let cause = withheld.and_then(|(_, cause)| cause).filter(|_| failure.code().is_some());
            *value = serde_json::json!(self.failure(failure.with_cause(cause)));
            return;
        }
        if let Some((_, cause @ Some(Cause::Uncaught))) = withheld
            && value.as_object().is_some_and(|fields| fields.len() == 2 && fields.contains_key("code"))
            && let Some(Value::String(message)) = value.get_mut("message")
        {
            // An error may hold a status without displaying it.
            *message = self.marked_message(cause, code, message);
            return;
        }
        match value {
            Value::String(part) => {
                // A single word is the name of a variant, unless it is the cause itself. The message may be truncated.
                let is_word = part.chars().all(|it| it.is_alphanumeric() || it == '_');
                let start = &part[..part.floor_char_boundary(64)];
                let whole = withheld.filter(|(text, cause)| match is_word {
                    true => cause.is_some() && text.rsplit(": ").next() == Some(part.as_str()),
                    false => text.contains(start),
                });
                let (text, cause) = whole.unwrap_or((part.as_str(), None));
                *part = self.marked_message(cause, code, text);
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
    let is_unmarked = failure.marked_cause().is_none();
    Some(match failure.reason() {
        _ if failure.marked_cause() == Some(Cause::Public) => return None,
        Reason::BadArguments
        | Reason::TooLarge
        | Reason::UnknownMethod
        | Reason::UnknownCodec
        | Reason::Idle => return None,
        Reason::Incompatible if is_unmarked && phrases::is_signature_mismatch(failure.detail()) => {
            return None;
        }
        Reason::Incompatible => "the service could not complete the call",
        // A rule has denied the call.
        Reason::Refused if !has_started && is_unmarked && !phrases::is_layer_error(failure.detail()) => {
            return None;
        }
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

/// The replacement for the message of a service's own error, or `None` if clients may read it.
fn message_summary(cause: Option<Cause>, code: Option<Code>, text: &str) -> Option<&'static str> {
    let general = match code {
        Some(Code::Unavailable) => "the service is unavailable",
        Some(Code::ResourceExhausted) => phrases::SERVICE_FULL,
        _ => "the service could not complete the call",
    };
    match cause {
        Some(Cause::Public) => None,
        Some(Cause::Store) => Some(phrases::STORE_FAILED),
        Some(_) => Some(general),
        None => phrases::summary(code, text, general),
    }
}

/// The outcome with which a message starts. Its summary repeats that, since some protocols have only the message.
fn leading_outcome(text: &str) -> String {
    let starts =
        [Outcome::NotSent, Outcome::NotExecuted, Outcome::Unknown].map(|outcome| format!("{outcome}: "));
    starts.into_iter().find(|start| text.starts_with(start)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{phrases::MAILBOX_MOVING, *};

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
    fn a_mark_decides_for_any_wording_and_code() {
        let disclosure = Disclosure::new();
        for cause in [Cause::Public, Cause::Internal, Cause::Store, Cause::Uncaught] {
            for text in ["secret", CAUSE, "a layer failed: secret"] {
                let check =
                    |shown: &str| assert_eq!(shown.contains("secret"), !cause.is_internal(), "{shown}");
                for code in (0..=16).map(Code::from_number) {
                    check(&disclosure.marked_message(Some(cause), code, text));
                    let value =
                        disclosure.marked_value(Some(cause), code, text, json!([text]).to_string().into());
                    check(&format!("{value:?}"));
                }
                for reason in [Reason::Refused, Reason::BadArguments, Reason::Incompatible] {
                    let failure = Failure::new(Outcome::NotExecuted, reason, text).with_cause(Some(cause));
                    check(disclosure.failure(failure).detail());
                }
            }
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
