//! qtalk's qmux and qtalk's calls, byte for byte.

#[cfg(feature = "carriers")]
mod carrier;
mod channel;
mod config;
pub mod qmux;
mod seam;
mod session;

#[cfg(feature = "carriers")]
pub use self::carrier::{
    Address, AddressError, Arrival, Credentials, Dialer, HostPort, ListenOptions, Listener, PeerIdentity,
    PortCertificate, Target, UpgradeCheck, Visitor,
};
pub use self::{
    channel::{Channel, ChannelReader, ChannelWriter},
    config::Config,
    qmux::{ChannelError, SessionError},
    session::Session,
};
