//! The types that contracts use. This is the only module available without the `node` feature.

pub(crate) mod cause;
mod code;
mod error_code;
#[cfg_attr(not(feature = "node"), expect(dead_code, reason = "only a node creates call failures"))]
mod failure;
mod hint;
#[cfg(not(feature = "node"))]
mod names;
#[cfg(feature = "protobuf")]
pub(crate) mod protobuf;
mod reference;
#[cfg(feature = "node")]
pub(crate) mod refuse;
mod remote;
mod result_probe;
mod service_name;
mod shareable;
mod status;
mod travels;

pub use cause::Cause;
pub use code::Code;
pub use error_code::ErrorCode;
pub use failure::{CallError, Failure, Outcome, Reason};
#[cfg(not(feature = "node"))]
pub use names::{Context, Later, Receiver, Sender};
pub use reference::ParseRemoteError;
#[cfg(feature = "node")]
pub(crate) use reference::{CallbackId, KEY_BYTES_MAX, Reference, Referent};
pub use remote::Remote;
pub use result_probe::{NotAResult, ResultProbe};
#[cfg(feature = "node")]
pub(crate) use service_name::wrong_name;
pub use shareable::SyncUnlessAllMethodsTakeMutSelf;
pub use status::Status;
pub use travels::{Travels, travels};
