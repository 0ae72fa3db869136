//! What the gateway knows about built-in services beyond their contracts.

const MAILBOX: &str = "mailbox.Mailbox";
const TOPICS: &str = "topics.Topics";

/// Suggests what to call instead of a Rust-only method. Returns `None` for user services, which can derive
/// `Describe`.
pub(crate) fn advice(service: &str, method: &str) -> Option<&'static str> {
    Some(match (service, method) {
        (MAILBOX, "send" | "send_many" | "send_large") => {
            r#"call /mailbox.Messages/Send with {"mailbox":"NAME","payload":{"text":"hello"}}"#
        }
        (MAILBOX, "fetch" | "receive") => r#"call /mailbox.Messages/Fetch with {"mailbox":"NAME"}"#,
        (MAILBOX, "settle" | "close") => {
            r#"call /mailbox.Messages/Ack, Release, Fail, Reject or Extend with {"lease":"LEASE"}"#
        }
        (MAILBOX, _) => "it is for nodes and `qmesh mailbox`; other programs call mailbox.Messages",
        (TOPICS, _) => "it is for nodes and `qmesh topic`; other programs call Publish and Subscribe",
        _ => return None,
    })
}

/// Returns the service whose changes alter the responses of this one.
pub(crate) fn state_holder(service: &str) -> &str {
    match service {
        "replica.Maps" => "replica.MapOwner",
        _ => service,
    }
}

#[cfg(test)]
mod tests {
    use qmesh_services::{mailbox, topics};

    use super::*;

    #[test]
    fn the_names_match_the_built_in_services() {
        assert_eq!([MAILBOX, TOPICS], [mailbox::SERVICE, topics::SERVICE]);
    }
}
