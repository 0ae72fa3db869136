//! Checks that the process may open a file descriptor for each connection that its listeners admit.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use qmesh::{
    NodeRef,
    limit::{Limit, Slots},
};

/// File descriptors set aside for the node's own sockets and files.
const NODE_DESCRIPTORS: usize = 128;
/// File descriptors that admitted HTTP clients leave to the node, to refusals and to health checks.
const SPARE_DESCRIPTORS: usize = 64;

/// The descriptors for the clients of a node's HTTP ports.
#[derive(Debug)]
pub(crate) struct OpenFiles(pub(crate) Slots);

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

impl OpenFiles {
    pub(crate) fn of(node: &NodeRef) -> Arc<Self> {
        node.extension(|| {
            let process_max =
                soft_limit().and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
            let limiter = node.limiter(Limit::Descriptors);
            let max = limiter.max().min(process_max - SPARE_DESCRIPTORS.min(process_max / 2));
            Self(Slots::new(limiter.with_max(max)))
        })
    }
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
