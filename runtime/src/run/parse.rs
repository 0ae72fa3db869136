//! Parsers for user input, one file per kind of value.

pub mod addresses;
pub mod durations;
pub mod limits;
pub mod names;
pub mod paths;
pub mod switches;
