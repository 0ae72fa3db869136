//! The call rates of a mesh, as shown by `qmesh top` and the console. Exported as `qmesh::diagnostics::rates`.
//!
//! A [`Window`] holds a few seconds of traffic reports from all nodes, and computes [`MeshRates`] from the
//! difference between the oldest and the newest.

mod rows;
mod sums;
mod texts;
mod window;

pub use rows::{
    CallerRow, Calls, EdgeRow, EndpointRow, FlowRow, MeshRates, MethodRow, NodeRow, PairRow, ServiceRow,
};
pub use texts::{HumanRate, HumanShare, failures};
pub(crate) use window::Answers;
pub use window::Window;
