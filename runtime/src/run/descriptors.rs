//! Raises the process's limit on open file descriptors, since the usual 1024 is less than one gateway needs.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The soft limit that a node asks for. It is not the hard limit, which may be a billion: child processes
/// inherit the limit, and some programs close every descriptor below it.
const WANTED_DESCRIPTORS: u64 = 65_536;
/// The soft limit to request if the first request fails. Older versions of macOS reject any higher value.
const FALLBACK_DESCRIPTORS: u64 = 10_240;

/// Raises the soft limit as far as the hard limit allows. Never lowers it.
pub(super) fn raise_limit() {
    let Rlimit { current: Some(soft), maximum } = getrlimit(Resource::Nofile) else { return };
    let raise_to = |wanted: u64| {
        let wanted = maximum.map_or(wanted, |hard| hard.min(wanted));
        if soft >= wanted {
            Ok(())
        } else {
            setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum })
        }
    };
    if let Err(error) = raise_to(WANTED_DESCRIPTORS).or_else(|_rejected| raise_to(FALLBACK_DESCRIPTORS)) {
        tracing::warn!(target: "qmesh::run", %error, "cannot raise the limit of {soft} open files");
    }
}
