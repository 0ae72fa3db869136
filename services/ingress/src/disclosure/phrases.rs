//! Recognizes causes in errors that have no mark, by their wording.
//!
//! A program loses the mark where it turns a failure into a string.
//! Never add a phrase: mark the error instead.

use qmesh::Code;

/// The phrases that state an outcome.
const OUTCOMES: [&str; 3] = ["not sent: ", "not executed: ", "outcome unknown: "];
/// The phrases by which a message is known to quote a cause.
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
/// The summary of a store's error.
pub(super) const STORE_FAILED: &str = "the store failed";
/// The summary of a limit that is not the client's.
pub(super) const SERVICE_FULL: &str = "the service is full";
/// Precedes the error of a layer, which has the same reason as a denial.
const LAYER_FAILED: &str = "a layer failed: ";
/// A message that states an outcome, but has no cause.
pub(super) const MAILBOX_MOVING: &str =
    "not executed: the mailbox is moving to another node, or its node is starting";

/// The summary for a message that quotes a cause. `general` is the summary for its code.
pub(super) fn summary(code: Option<Code>, text: &str, general: &'static str) -> Option<&'static str> {
    if quotes_node_limit(text) {
        return Some(SERVICE_FULL);
    }
    quotes_cause(code, text).then(|| if text.contains(STORE_FAILED) { STORE_FAILED } else { general })
}

pub(super) fn is_layer_error(detail: &str) -> bool {
    detail.contains(LAYER_FAILED)
}

pub(super) fn is_signature_mismatch(detail: &str) -> bool {
    detail.starts_with("the method differs: ")
}

fn quotes_cause(code: Option<Code>, text: &str) -> bool {
    let has_any = |phrases: &[&str]| phrases.iter().any(|phrase| text.contains(phrase));
    match code {
        _ if text == MAILBOX_MOVING => false,
        _ if has_any(&[LAYER_FAILED, "the stored document is unreadable: "]) => true,
        // The service has found a fault in the request.
        Some(Code::InvalidArgument | Code::PermissionDenied | Code::ResourceExhausted) => false,
        Some(Code::Unknown | Code::Internal | Code::Unavailable | Code::DataLoss) if has_any(&OUTCOMES) => {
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
