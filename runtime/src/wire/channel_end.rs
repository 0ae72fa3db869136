//! Maps a channel's close reason to the failure of its calls. Their outcome is always *unknown*.

use qmesh_transport::{ResetCode, WriteError};

use crate::{
    call::{Failure, Reason},
    wire::frame::FrameError,
};

pub(crate) fn from_read_error(error: &FrameError) -> Failure {
    from_reset(error.reset_code()).unwrap_or_else(|| connection_lost(error))
}

pub(crate) fn from_write_error(error: &WriteError) -> Failure {
    let reported = match error {
        WriteError::Stopped(code) => from_reset(*code),
        _ => None,
    };
    reported.unwrap_or_else(|| connection_lost(error))
}

/// Returns the failure for a channel that the peer reset with `code`, or `None` if the code only means that
/// the channel was lost.
pub(crate) fn from_reset(code: ResetCode) -> Option<Failure> {
    match code {
        ResetCode::DRAINED => Some(Failure::unknown(
            Reason::Unavailable,
            "the other node is draining, and its time limit for open streams has passed",
        )),
        ResetCode::REFUSED => {
            Some(Failure::unknown(Reason::Refused, "the policies of the service no longer allow this call"))
        }
        // Too many large frames of the session were waiting for memory at the peer.
        ResetCode::CROWDED => Some(Failure::unknown(
            Reason::Overloaded,
            "the other node has no memory for further large messages of this session; send smaller messages, or fewer at once",
        )),
        _ => None,
    }
}

/// Returns the code with which this node resets a stream because of `why`.
pub(crate) fn reset_code(why: &Failure) -> ResetCode {
    if why.reason() == Reason::Refused { ResetCode::REFUSED } else { ResetCode::DRAINED }
}

pub(crate) fn connection_lost(why: impl ToString) -> Failure {
    Failure::unknown(Reason::ConnectionLost, why.to_string())
}
