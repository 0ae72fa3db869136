//! Parsers for user input, one per file. All are pure, except those that read a file. Parsers shared with
//! other node programs are in the library's `run` module.

pub(crate) mod env_file;
pub(crate) mod json;
pub(crate) mod method;
pub(crate) mod moments;
pub(crate) mod names;
pub(crate) mod one_of;
pub(crate) mod pairs;
pub(crate) mod plain;
pub(crate) mod procfile;
pub(crate) mod stock;
pub(crate) mod text_stream;
pub(crate) mod trace_id;

pub(crate) use qmesh::__cli::parse::{addresses, durations, paths};
