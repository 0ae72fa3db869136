//! What a service shows to operators: findings, tables, detail views and actions.
//!
//! A service has one or both of these methods, and announces them with
//! [`Server::inspection`](crate::Server::inspection). `qmesh doctor`, `qmesh inspect` and the console call them like
//! any other method, so access rules, deadlines and traces apply.
//!
//! ```
//! use qmesh::{Status, inspect::{Finding, Request, View}};
//!
//! #[qmesh::service(name = "shop.Stock")]
//! trait Stock {
//!     async fn inspect(&self, request: Request) -> Result<View, Status>;
//!     async fn findings(&self) -> Vec<Finding>;
//! }
//! ```
//!
//! Either may return its value directly, or in a `Result`. Tools show all text as text, never as markup.

mod action;
mod cell;
mod request;
mod table;
mod view;

pub use self::{
    action::{Action, Input, InputKind},
    cell::{Cell, CellKind, Tone},
    request::Request,
    table::{PAGE_ROWS, Row, Table},
    view::{Block, View},
};
#[doc(hidden)]
pub use crate::report::findings::count;
pub use crate::report::{Finding, Inspected, Inspection};
