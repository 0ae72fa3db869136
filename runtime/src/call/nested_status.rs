//! Converts the error of a nested call to a handler's [`Status`].

use crate::{
    call::inherited::{self, Uncaught},
    contract::{CallError, Cause, Code, Failure, Status},
};

impl Status {
    /// Lets a handler pass on the error of a call. `?` does the same: `stock.take(1).await?`.
    ///
    /// The other service's status is kept, also if it ends a stream. But `Unavailable` and a failed call become
    /// `Internal`, because the handler has run. External clients get only a summary of a failed call. So they
    /// do of `Unknown` and `Internal`, which may be the uncaught error of an imported server.
    ///
    /// Outside a handler, as in a spawned task, nothing can carry that mark. The message of `Unknown` and `Internal`
    /// then goes to the log instead.
    pub fn from_call(error: impl Into<CallError<Self>>) -> Self {
        let status = match error.into() {
            CallError::Service(Self { code: code @ (Code::Unknown | Code::Internal), message }) => {
                if !inherited::is_in_handler() {
                    tracing::warn!(target: "qmesh::client", cause = message, "a nested call has failed");
                    return Self::new(code, "a nested call has failed; its caller's log has the cause");
                }
                inherited::set_uncaught(Uncaught::Received);
                Self { code, message }
            }
            CallError::Service(status) => status,
            CallError::Failed(failure) => {
                if let (Some(code), None | Some(Cause::Public)) = (failure.code(), failure.marked_cause()) {
                    Self::new(code, failure.detail())
                } else {
                    inherited::set_uncaught(Uncaught::Received);
                    Self::new(Code::Internal, failure.to_string())
                }
            }
        };
        if status.code == Code::Unavailable { Self { code: Code::Internal, ..status } } else { status }
    }
}

impl From<Failure> for Status {
    fn from(failure: Failure) -> Self {
        Self::from_call(failure)
    }
}

impl From<CallError<Self>> for Status {
    fn from(error: CallError<Self>) -> Self {
        Self::from_call(error)
    }
}
