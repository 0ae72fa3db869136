//! The path of a session, and why no better path is used.

use std::collections::BTreeMap;

use serde::Serialize;

/// The path from `node` to `peer`.
#[derive(Debug, Serialize)]
pub(crate) struct SessionPath<'a> {
    pub(crate) node: &'a str,
    pub(crate) peer: &'a str,
    /// The path in use, such as `quic` or `unix`.
    pub(crate) path: &'a str,
    /// The better paths, and why each one does not work.
    pub(crate) blocked: &'a BTreeMap<String, String>,
}

impl SessionPath<'_> {
    pub(crate) fn describe(&self) -> String {
        let Self { node, peer, path, blocked } = self;
        let summary = format!("{node} talks to {peer} over {path}");
        if blocked.is_empty() {
            return summary;
        }
        let why = blocked.values().map(String::as_str).collect::<Vec<_>>().join("; ");
        format!("{summary}, as a better path does not work: {why}")
    }
}
