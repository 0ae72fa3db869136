//! The user interface of `qmesh top`: columns, key handling and rendering.

mod columns;
mod findings;
mod view;
mod view_state;

pub(crate) use view::{draw, strip_colours};
pub(crate) use view_state::{KeyAction, ViewState};
