//! Tells the program's own spans and events from those of qmesh and of libraries, by their target.

/// The target of the records that workers in Python and Node.js forward. They count as the program's.
#[cfg(feature = "run")]
pub(crate) const WORKER_TARGET: &str = "qmesh_worker";

/// Libraries whose spans and `info` lines describe their own workings, as prefixes of targets. A name that
/// could also start the name of a program ends with `::`.
pub(crate) const LIBRARIES: [&str; 21] = [
    "aws_config",
    "aws_sdk_",
    "aws_smithy_",
    "chitchat",
    "h2::",
    "hickory_",
    "hyper::",
    "hyper_util",
    "mdns_sd",
    "mio::",
    "opentelemetry",
    "quinn",
    "ractor",
    "reqwest",
    "rustls",
    "tokio::",
    "tokio_postgres",
    "tokio_util",
    "tonic::",
    "tower::",
    "tungstenite",
];

/// The crates of qmesh, without their prefix `qmesh`. A program may well be called `qmesh_example`.
const OWN_CRATES: [&str; 13] = [
    "",
    "_discovery",
    "_gateway",
    "_host",
    "_http",
    "_ingress",
    "_qtalk",
    "_replicas",
    "_schema",
    "_services",
    "_store",
    "_transport",
    "_workflows",
];

/// Whether a target belongs to qmesh.
pub(crate) fn is_of_qmesh(target: &str) -> bool {
    let suffix = target.strip_prefix("qmesh").and_then(|rest| rest.split(':').next());
    suffix.is_some_and(|suffix| OWN_CRATES.contains(&suffix))
}

/// Whether a target belongs to the program.
pub(crate) fn is_of_program(target: &str) -> bool {
    !is_of_qmesh(target) && !LIBRARIES.iter().any(|library| target.starts_with(library))
}
