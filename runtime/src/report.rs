//! Reports: a node's view of itself and of the mesh as plain JSON-serializable data, and the values computed
//! from that data. The CLI and the console show the same reports.

mod about;
mod actors;
mod certificates;
mod deadlocks;
mod ended;
pub(crate) mod expiry;
pub(crate) mod findings;
pub mod history;
pub(crate) mod inspected;
mod instances;
mod internal;
mod latency;
mod logs;
mod mesh;
pub(crate) mod names;
mod outline;
pub(crate) mod policy;
pub mod rates;
mod stores;
mod traces;
mod traffic;
mod waterfall;

pub use about::{About, BackupCheck, RefusedInfo, UnreachableInfo, UnsavedEntities, Warning};
pub(crate) use about::{Departure, HungHandler, RestartLoop, StallReport};
pub use actors::ActorRow;
pub use certificates::{CertificateReport, IssuedInfo, IssuerReport};
pub use deadlocks::{Deadlock, deadlocks};
pub use ended::{Certainty, EndReason, Ended, Monitored};
pub use findings::{Diagnosis, Finding};
pub use inspected::{Inspected, Inspection};
pub use instances::{Ejection, FailingCalls};
pub(crate) use internal::mark_internal;
pub use internal::{foldable_actors, foldable_services, is_internal};
pub(crate) use latency::BUCKETS;
pub use latency::Latency;
pub use logs::{LogFilter, LogLevel, LogPage, LogRecord};
pub use mesh::{MethodInfo, NodeInfo, ServiceInfo};
pub use outline::{CallPart, Outline, OutlineRow};
pub use stores::STATE_PREFIX;
pub(crate) use stores::{StoreReport, UnusableStore};
pub(crate) use traces::WITHHELD;
pub use traces::{SpanInfo, TraceFilter, TraceInfo, TraceRow};
pub(crate) use traffic::TapQuery;
pub use traffic::{Flow, ServiceLoad, SessionLoad, Tap, TapRequest, Tapped, Traffic, Waiting};
pub use waterfall::{Waterfall, WaterfallRow};
