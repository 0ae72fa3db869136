//! Why `.proto` files do not become contracts.

use std::{fmt, io, path::PathBuf};

/// Why `.proto` files do not become contracts. `Debug` shows the same text as `Display`, since that is what
/// `main` of a build script prints.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum BuildError {
    /// The build script names no file.
    #[error("no .proto file is named: call `file` before `write`")]
    NoFiles,
    /// A file that the build script names is in none of its folders.
    #[error("{} is not in {folders:?}: name a file by its path below one of these folders", .file.display())]
    NotFound {
        /// The file, as the build script names it.
        file: PathBuf,
        /// The folders that were searched.
        folders: Vec<PathBuf>,
    },
    /// A file is no valid Protobuf, or cannot be read. The text begins with file, line and column.
    #[error("{0}")]
    Invalid(String),
    /// A service is valid Protobuf, but cannot be a contract.
    #[error("{place}: {problem}")]
    NoContract {
        /// The file, the line and the column.
        place: String,
        /// What is wrong, and what to do.
        problem: String,
    },
    /// `shared` or `exclusive` names something that the files do not have.
    #[error("the files have no service or method `{name}`: name one of these services, or a method of it as \
             `SERVICE.Method`: {}", .services.join(", "))]
    UnknownName {
        /// The name in the build script.
        name: String,
        /// The full names of the services.
        services: Vec<String>,
    },
    /// The program is no build script.
    #[error("OUT_DIR is not set: call `write` from a build script")]
    NoBuildScript,
    /// The code cannot be generated or written.
    #[error("{} cannot be written: {cause}", .path.display())]
    Write {
        /// The file.
        path: PathBuf,
        /// What went wrong.
        cause: io::Error,
    },
}

// === impl BuildError ===

impl fmt::Debug for BuildError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
