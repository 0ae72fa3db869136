//! What a service's own error tells external clients.

use crate::contract::{cause::Cause, code::Code};

/// A service error that provides a [`Code`] for external clients.
///
/// `#[qmesh::service]` detects this trait on each method's error type, and uses `Display` for the message.
///
/// ```
/// use qmesh::{Code, ErrorCode};
///
/// enum CartError {
///     NoSuchItem,
///     Closed,
/// }
///
/// impl ErrorCode for CartError {
///     fn code(&self) -> Code {
///         match self {
///             Self::NoSuchItem => Code::NotFound,
///             Self::Closed => Code::FailedPrecondition,
///         }
///     }
/// }
/// ```
pub trait ErrorCode {
    /// The code of this error.
    fn code(&self) -> Code;

    /// Whether external clients may read this error. An internal cause that it displays takes precedence.
    fn marked_cause(&self) -> Option<Cause> {
        None
    }
}
