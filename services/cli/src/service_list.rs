//! Lists services in one line.

use std::collections::BTreeSet;

use qmesh::diagnostics::ServiceInfo;

/// Names the application's services, and sums up the internal ones: `shop.Cart, 6 internal`. Without the
/// former, it says what the latter are for: `6 internal (mailbox, topics)`.
pub(crate) fn in_brief<'a>(names: impl Iterator<Item = &'a str>, known: &[ServiceInfo]) -> String {
    let (internal, own): (Vec<&str>, Vec<&str>) = names.partition(|name| is_internal(name, known));
    match (own.is_empty(), internal.len()) {
        (_, 0) => own.join(", "),
        (true, count) => format!("{count} internal ({})", packages(&internal)),
        (false, count) => format!("{}, {count} internal", own.join(", ")),
    }
}

/// Lists the first parts of the names: `mailbox, topics`.
pub(crate) fn packages(services: &[&str]) -> String {
    let packages: BTreeSet<_> = services.iter().filter_map(|name| name.split('.').next()).collect();
    Vec::from_iter(packages).join(", ")
}

pub(crate) fn is_internal(name: &str, known: &[ServiceInfo]) -> bool {
    known.iter().any(|service| service.internal && service.name == name)
}
