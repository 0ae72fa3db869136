//! The listeners for qtalk peers.

mod access;
mod bounds;
mod calls;
mod stage;
mod streams;
mod values;
