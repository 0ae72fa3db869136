//! What supervised work may return.

use std::fmt;

/// The return type of a [job](crate::server::Job), a vital task or a supervised loop: `()` or a `Result`.
pub trait JobResult {
    /// Converts the error to a string with `{:#}`, so that an `anyhow` error shows all its causes.
    ///
    /// # Errors
    /// The work has failed.
    fn into_result(self) -> Result<(), String>;
}

impl JobResult for () {
    fn into_result(self) -> Result<(), String> {
        Ok(())
    }
}

impl JobResult for ! {
    fn into_result(self) -> Result<(), String> {
        self
    }
}

impl<E: fmt::Display> JobResult for Result<(), E> {
    fn into_result(self) -> Result<(), String> {
        self.map_err(|error| format!("{error:#}"))
    }
}
