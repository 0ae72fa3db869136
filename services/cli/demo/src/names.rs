//! The names of the demo's service and workers.

/// The name of the service.
pub(crate) const SERVICE: &str = "words.Counter";

/// The initial workers. The first is the seed, the only node whose address the others are given.
pub(crate) const WORKERS: [&str; 3] = ["words-1", "words-2", "words-3"];

/// The worker that replaces the killed one.
pub(crate) const REPLACEMENT: &str = "words-4";
