//! A wire-compatible implementation of qtalk's qmux multiplexer and RPC protocol.
//!
//! A [`Session`] carries many [`Channel`]s on one byte stream. A [`Peer`] calls and serves functions on a session.
//! `docs/interop/qtalk-library.md` shows both.

mod call;
#[cfg(feature = "carriers")]
mod carrier;
mod channel;
mod codec;
mod config;
#[cfg(any(test, feature = "__fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
pub mod qmux;
mod seam;
mod session;

#[cfg(feature = "carriers")]
pub use self::carrier::{
    Address, AddressError, Arrival, Credentials, Dialer, HostPort, ListenOptions, Listener, PeerIdentity,
    PortCertificate, Target, UpgradeCheck, Visitor,
};
pub use self::{
    call::{
        Call, CallError, Callback, Dialect, FrameError, FrameReader, FrameWriter, FunctionPointer,
        HandlerError, Handlers, Peer, PeerConfig, Reply, Request, Room, clean_selector,
    },
    channel::{Channel, ChannelReader, ChannelWriter},
    codec::{Codec, CodecError, UnknownName, plain_cbor},
    config::Config,
    qmux::{ChannelError, SessionError},
    session::Session,
};
