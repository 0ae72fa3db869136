//! Checks that the process may open a file descriptor for each connection that its listeners admit.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use qmesh::NodeRef;

/// File descriptors set aside for the node's own sockets and files.
const NODE_DESCRIPTORS: usize = 128;

/// The connections that all listeners of a node admit.
#[derive(Debug, Default)]
struct Expected(AtomicUsize);

/// The descriptors that an open listener may use. Drop it when the listener closes.
#[derive(Debug)]
#[must_use = "the descriptors no longer count when this is dropped"]
pub struct Descriptors {
    expected: Arc<Expected>,
    count: usize,
}

impl Descriptors {
    /// Records that a listener admits `count` connections. Logs a warning if the node's listeners together admit
    /// more than the process's limit on open files allows.
    pub fn expect(node: &NodeRef, count: usize) -> Self {
        let (expected, count) = (node.extension(Expected::default), count.min(u32::MAX as usize));
        let needed =
            expected.0.fetch_add(count, Relaxed).saturating_add(count).saturating_add(NODE_DESCRIPTORS);
        if let Some(limit) = soft_limit().filter(|limit| *limit < needed as u64) {
            tracing::warn!(
                target: "qmesh::ingress",
                "the listeners' connection limits need {needed} file descriptors, but the process may open only \
                 {limit}; raise that with `ulimit -n`, LimitNOFILE= or `docker run --ulimit nofile=`"
            );
        }
        Self { expected, count }
    }
}

impl Drop for Descriptors {
    fn drop(&mut self) {
        self.expected.0.fetch_sub(self.count, Relaxed);
    }
}

#[cfg(unix)]
fn soft_limit() -> Option<u64> {
    rustix::process::getrlimit(rustix::process::Resource::Nofile).current
}

#[cfg(not(unix))]
const fn soft_limit() -> Option<u64> {
    None
}
