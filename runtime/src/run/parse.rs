//! Parsers for user input, one file per kind of value. All are pure, except those that read a file.

pub mod addresses;
pub mod durations;
pub mod encoding;
pub mod limits;
pub mod names;
pub mod paths;
pub mod switches;
