//! The program's `tracing` spans and events, in traces and in the node's recent logs.
//!
//! The `layer` receives them. It turns a span into a `program_span` of the current trace, which is `entered`
//! together with that span. An event becomes a `record` in the `store`, and an event of the trace.
//!
//! The subscriber owns the layer, and a node finds it there when it starts (`node_log`). So this module has no
//! process-wide state of its own.

mod audience;
mod entered;
mod fields;
mod layer;
mod node_log;
mod program_span;
mod record;
mod store;

pub(crate) use entered::ExitGuard;
pub use layer::TracingLayer;
pub(crate) use node_log::NodeLog;
