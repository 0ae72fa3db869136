//! The marks that built-in services lack in lock files of 0.1.2 and earlier. Add no name here:
//! a contract declares its own marks.

use qmesh::{
    description::{Description, MethodDescription},
    durable::STATE_PREFIX,
};

/// These services take `&self` only to run concurrently. Their reads are idempotent, or return a stream.
pub(super) fn writes(description: &Description, method: &MethodDescription) -> Option<&'static str> {
    match description.service.as_str() {
        _ if method.exclusive || method.download || method.idempotent => None,
        "mailbox.Messages" | "topics.Topics" => Some(""),
        "replica.Maps" => Some("keep_query"),
        _ => (method.name == "delete" && is_state(description)).then_some("keep_query"),
    }
}

pub(super) fn advice(description: &Description) -> Option<&'static str> {
    let is_built_in =
        ["mailbox.Mailbox", "topics.Topics"].contains(&&*description.service) || is_state(description);
    is_built_in.then_some("it is for nodes and the `qmesh` command")
}

pub(super) fn changes_with(description: &Description) -> Option<&'static str> {
    (description.service == "replica.Maps").then_some("replica.MapOwner")
}

fn is_state(description: &Description) -> bool {
    let has_method = |name| description.methods.iter().any(|it| it.name == name);
    description.service.starts_with(STATE_PREFIX) && ["show", "export", "import"].into_iter().all(has_method)
}
