//! The program's `tracing` spans and events, in traces and in the node's recent logs.

mod source;

pub(crate) use source::{LIBRARIES, WORKER_TARGET};
