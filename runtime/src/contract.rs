//! What contracts name. It is all that this crate has without the feature `node`.

mod code;
#[cfg_attr(not(feature = "node"), expect(dead_code, reason = "only a node makes failures of calls"))]
mod failure;
#[cfg(not(feature = "node"))]
mod names;
#[cfg(feature = "protobuf")]
pub(crate) mod protobuf;
mod shareable;
mod status;
mod travels;

pub use code::{Code, ErrorCode};
pub use failure::{CallError, Failure, Outcome, Reason};
#[cfg(not(feature = "node"))]
pub use names::{Context, Receiver, Sender};
pub use shareable::SyncUnlessAllMethodsTakeMutSelf;
pub use status::Status;
pub use travels::{Travels, travels};
