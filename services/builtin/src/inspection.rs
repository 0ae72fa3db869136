//! What the operators' views of mailboxes and topics share: access rules and wording.

use qmesh::{
    Caller,
    inspect::{Cell, Tone},
    server::Decision,
};

use crate::Content;

/// The policy of these services. Their views apply the rules of the main service's usual name, so they are closed
/// if the program has renamed it.
pub(crate) fn only_operators(caller: &Caller, service: &str, _method: &str) -> Decision {
    let is_renamed = service.matches('.').count() > 1;
    if caller.is_external() || is_renamed { Decision::Deny } else { Decision::Allow }
}

pub(crate) fn muted(value: impl Into<Cell>) -> Cell {
    value.into().tone(Tone::Muted)
}

pub(crate) fn warning(value: impl Into<Cell>) -> Cell {
    value.into().tone(Tone::Warn)
}

/// The note about a node without a report.
pub(crate) fn silence(node: &str, why: &str) -> Cell {
    warning(format!("{node} did not answer, so these numbers omit it: {why}"))
}

pub(crate) fn payload_cell(payload: &Content) -> Cell {
    match payload {
        Content::Text(text) => text.into(),
        Content::Base64(text) => muted(format!("base64: {text}")),
    }
}
