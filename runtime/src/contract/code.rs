//! The status codes by which external clients distinguish errors.

use std::fmt;

use serde::{Deserialize, Serialize};

/// An error category: one of the 16 gRPC status codes other than `OK`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "node", derive(schemars::JsonSchema))]
pub enum Code {
    /// The caller cancelled the call.
    Cancelled = 1,
    /// No other code applies, or the outcome of the call is unknown.
    Unknown = 2,
    /// The arguments are invalid, regardless of the service's state.
    InvalidArgument = 3,
    /// The deadline expired. The call may have taken effect.
    DeadlineExceeded = 4,
    /// The requested resource does not exist.
    NotFound = 5,
    /// The resource that the call tried to create already exists.
    AlreadyExists = 6,
    /// The caller is authenticated, but not authorized for this call.
    PermissionDenied = 7,
    /// A quota or another limit was reached.
    ResourceExhausted = 8,
    /// The service is not in the state that the call requires.
    FailedPrecondition = 9,
    /// The service aborted the operation. This is the default for errors without a code.
    Aborted = 10,
    /// The call went past the valid range.
    OutOfRange = 11,
    /// The service does not support this operation.
    Unimplemented = 12,
    /// The service had an internal error.
    Internal = 13,
    /// The service is temporarily unavailable. Clients retry such calls, so use it only if the call had no
    /// effect.
    Unavailable = 14,
    /// Data was permanently lost or corrupted.
    DataLoss = 15,
    /// The caller is not authenticated.
    Unauthenticated = 16,
}

/// All codes with their names, in numeric order.
const CODES: [(Code, &str); 16] = [
    (Code::Cancelled, "CANCELLED"),
    (Code::Unknown, "UNKNOWN"),
    (Code::InvalidArgument, "INVALID_ARGUMENT"),
    (Code::DeadlineExceeded, "DEADLINE_EXCEEDED"),
    (Code::NotFound, "NOT_FOUND"),
    (Code::AlreadyExists, "ALREADY_EXISTS"),
    (Code::PermissionDenied, "PERMISSION_DENIED"),
    (Code::ResourceExhausted, "RESOURCE_EXHAUSTED"),
    (Code::FailedPrecondition, "FAILED_PRECONDITION"),
    (Code::Aborted, "ABORTED"),
    (Code::OutOfRange, "OUT_OF_RANGE"),
    (Code::Unimplemented, "UNIMPLEMENTED"),
    (Code::Internal, "INTERNAL"),
    (Code::Unavailable, "UNAVAILABLE"),
    (Code::DataLoss, "DATA_LOSS"),
    (Code::Unauthenticated, "UNAUTHENTICATED"),
];

impl Code {
    /// Whether the code indicates a fault of the server rather than of the request. gRPC servers report an uncaught
    /// exception as `Unknown`.
    #[cfg(feature = "node")]
    pub(crate) const fn is_server_fault(self) -> bool {
        matches!(self, Self::Unknown | Self::Internal | Self::Unavailable | Self::DataLoss)
    }

    /// Returns the failure reason to show in events and findings for a call with this code.
    #[cfg(feature = "node")]
    pub(crate) fn as_reason(self) -> String {
        format!("the service answers {self}")
    }

    /// Returns the numeric gRPC code.
    #[must_use]
    pub const fn number(self) -> u32 {
        self as u32
    }

    /// Converts a numeric gRPC code. Returns `None` for 0 (`OK`) and for numbers that gRPC does not define.
    #[must_use]
    pub fn from_number(number: u32) -> Option<Self> {
        CODES.iter().map(|(code, _)| *code).find(|code| code.number() == number)
    }

    /// Returns the gRPC name, such as `NOT_FOUND`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        CODES[self as usize - 1].1
    }
}

// === impl Code ===

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}
