//! Errors in generating contracts from `.proto` files.

use std::{fmt, io, path::PathBuf};

/// An error generating contracts from `.proto` files. `Debug` prints the same message as `Display`, because a
/// build script's `main` reports errors with `Debug`.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum BuildError {
    /// The build script specified no file.
    #[error("no .proto file was specified: call `file` before `write`")]
    NoFiles,
    /// A file was not found in any of the search directories.
    #[error("{} is not in {folders:?}: give a path relative to one of these directories", .file.display())]
    NotFound {
        /// The file, as the build script names it.
        file: PathBuf,
        /// The directories that were searched.
        folders: Vec<PathBuf>,
    },
    /// A file is not valid Protobuf, or cannot be read. The message starts with the file, line and column.
    #[error("{0}")]
    Invalid(String),
    /// A service is valid Protobuf, but cannot be a contract.
    #[error("{place}: {problem}")]
    NoContract {
        /// The location, as `file:line:column`.
        place: String,
        /// What is wrong, and what to do.
        problem: String,
    },
    /// `shared` or `exclusive` was given an unknown service or method.
    #[error("the files have no service or method `{name}`: name one of these services, or a method of it as \
             `SERVICE.Method`: {}", .services.join(", "))]
    UnknownName {
        /// The name in the build script.
        name: String,
        /// The full names of the services.
        services: Vec<String>,
    },
    /// `write` was not called from a build script.
    #[error("OUT_DIR is not set: call `write` from a build script")]
    NoBuildScript,
    /// The code cannot be generated or written.
    #[error("{} cannot be written: {cause}", .path.display())]
    Write {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        cause: io::Error,
    },
}

// === impl BuildError ===

impl fmt::Debug for BuildError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
