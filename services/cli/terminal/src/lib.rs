//! The output of the `qmesh` command and of its demo: tables, colours, errors and exit codes.
//!
//! Not a stable API.

#[doc(hidden)]
pub mod exit;
#[doc(hidden)]
pub mod next_steps;
#[doc(hidden)]
pub mod output;
#[doc(hidden)]
pub mod text;
