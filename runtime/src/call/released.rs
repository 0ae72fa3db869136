//! What the runtime must know about built-in services by name, because rules do not say it.

/// The only service with stored data that is no durable one.
pub(crate) const MAILBOX_SERVICE: &str = "mailbox.Mailbox";

/// Finds the rule that allows a call, or an equivalent one (`docs/operate/security.md`). The handlers of these calls also
/// check the rule for that work, so no caller gains a right.
pub(crate) fn allowed_by<T>(
    service: &str,
    method: &str,
    find: impl Fn(&str, &str) -> Option<T>,
) -> Option<T> {
    let earlier: &[_] = match (service, method) {
        ("mailbox.Inspect", "inspect" | "findings") => &[("mailbox.Mailbox", "overview")],
        ("mailbox.Inspect", "list") => &[("mailbox.Mailbox", "report")],
        ("topics.Inspect", "inspect") => &[("topics.Topics", "overview"), ("topics.Topics", "poll")],
        ("topics.Inspect", "publish") => &[("topics.Topics", "publish")],
        _ => &[],
    };
    find(service, method).or_else(|| earlier.iter().find_map(|(service, method)| find(service, method)))
}
