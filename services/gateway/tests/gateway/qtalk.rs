//! The listeners for qtalk peers.

mod access;
mod bounds;
mod calls;
mod harness;
mod streams;
mod values;
