//! The user interface of `qmesh top`: columns, key handling and rendering.

mod columns;
mod findings;
mod look;
mod view;

pub(crate) use look::{KeyAction, ViewState};
pub(crate) use view::{draw, strip_colours};
