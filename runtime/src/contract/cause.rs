//! The mark that says whether the message of an error may leave the mesh.
//!
//! An error's type reveals what it wraps only by displaying it, because `Error::source` skips a transparent
//! variant. So marks are collected in a thread-local while the error is formatted.

use std::{
    cell::Cell,
    fmt::{self, Display},
};

use crate::contract::code::Code;

thread_local! {
    /// The marks within the innermost [`collect`].
    static COLLECTED: Cell<Marks> = const { Cell::new(Marks::NONE) };
}

/// What the message of an error is about. Members of the mesh get every message. For an internal cause, listeners
/// give external clients a summary and an id.
///
/// The mark travels beside the message, and an error keeps it when `?` wraps it in another:
///
/// ```
/// use qmesh::Cause;
///
/// #[derive(Debug, thiserror::Error)]
/// #[error("no order was placed: {}", Cause::Store.mark(.0))]
/// struct DatabaseError(String);
///
/// assert_eq!(Cause::of(&DatabaseError("db.internal is down".into()), None), Some(Cause::Store));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Cause {
    /// Nothing internal: every client may read the message.
    Public = 1,
    /// A failed nested call, or anything else that may name paths, addresses or secrets.
    Internal = 2,
    /// An internal cause whose summary says that a store has failed.
    Store = 3,
    /// The uncaught error of a server behind a raw service. This mark also reaches the handlers that make typed calls
    /// to that service, and applies to the errors in which they pass it on.
    Uncaught = 4,
}

/// What an error has displayed or serialized.
#[derive(Clone, Copy)]
pub(crate) struct Marks {
    pub(crate) cause: Option<Cause>,
    pub(crate) has_failed_call: bool,
    /// A `Status` with the code `Unknown` or `Internal`.
    pub(crate) has_internal_status: bool,
}

struct Marked<T>(Cause, T);

impl Cause {
    /// Displays like `part`, and marks each error whose `Display` includes it. To mark a whole error as public,
    /// implement [`ErrorCode::marked_cause`](crate::ErrorCode::marked_cause).
    pub fn mark(self, part: impl Display) -> impl Display {
        Marked(self, part)
    }

    /// Returns the internal cause that an error with this code displays: a marked part, or a failed call.
    #[must_use]
    pub fn of(error: &dyn Display, code: Option<Code>) -> Option<Self> {
        let (_message, marks) = collect(|| error.to_string());
        marks.cause(code)
    }

    /// Whether the message must stay inside the mesh.
    #[must_use]
    pub const fn is_internal(self) -> bool {
        !matches!(self, Self::Public)
    }

    /// The number on the wire.
    #[cfg(feature = "node")]
    pub(crate) const fn number(self) -> u32 {
        self as u32
    }

    /// A cause of a later version counts as internal.
    #[cfg(feature = "node")]
    pub(crate) const fn from_number(number: u32) -> Option<Self> {
        match number {
            0 => None,
            1 => Some(Self::Public),
            3 => Some(Self::Store),
            4 => Some(Self::Uncaught),
            _ => Some(Self::Internal),
        }
    }
}

impl Marks {
    pub(crate) const NONE: Self = Self { cause: None, has_failed_call: false, has_internal_status: false };

    /// Adds these marks to the error that is being formatted.
    pub(crate) fn note(self) {
        COLLECTED.set(COLLECTED.get().join(self));
    }

    pub(crate) fn cause(self, code: Option<Code>) -> Option<Cause> {
        // With these codes, the service says that the failure helps to correct the request.
        let is_correction =
            matches!(code, Some(Code::InvalidArgument | Code::PermissionDenied | Code::ResourceExhausted));
        self.cause.max((self.has_failed_call && !is_correction).then_some(Cause::Internal))
    }

    fn join(self, other: Self) -> Self {
        Self {
            cause: self.cause.max(other.cause),
            has_failed_call: self.has_failed_call || other.has_failed_call,
            has_internal_status: self.has_internal_status || other.has_internal_status,
        }
    }
}

/// Runs `format`, and returns the marks of what it has displayed.
pub(crate) fn collect<T>(format: impl FnOnce() -> T) -> (T, Marks) {
    let outer = COLLECTED.replace(Marks::NONE);
    let formatted = format();
    (formatted, COLLECTED.replace(outer))
}

impl<T: Display> Display for Marked<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Marks { cause: self.0.is_internal().then_some(self.0), ..Marks::NONE }.note();
        self.1.fmt(f)
    }
}
