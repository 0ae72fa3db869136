//! Tells the program's own spans and events from those of qmesh and of libraries, by their target.

/// The target of the records that workers in Python and Node.js forward.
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
