//! A node's view as a caller: the instances that it has ejected, and its failing calls.

use serde::{Deserialize, Serialize};

/// An instance that a caller has ejected, because it fails calls while other instances succeed. It receives
/// only probes from that caller.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Ejection {
    /// The service.
    pub service: String,
    /// The name of the instance's node.
    pub node: String,
    /// The last failure, in human-readable form.
    pub reason: String,
    /// Milliseconds since the instance was ejected.
    pub since_ms: u64,
}

/// Calls that recently failed in the mesh, or returned the code `Internal`, `Unavailable` or `DataLoss`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FailingCalls {
    /// The service that was called.
    pub service: String,
    /// The name of the node that was tried last, if the failure names one.
    pub node: Option<String>,
    /// The number of failed calls. The count restarts after 30 seconds without a failure.
    pub failed: u64,
    /// The last failure, in human-readable form.
    pub reason: String,
    /// Milliseconds since the last failure.
    pub last_ms: u64,
}
