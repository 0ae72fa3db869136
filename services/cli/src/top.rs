//! The user interface of `qmesh top`: columns, key handling and rendering.

mod columns;
mod findings;
mod look;
mod view;

pub(crate) use look::{Look, Wish};
pub(crate) use view::{bleach, draw};
