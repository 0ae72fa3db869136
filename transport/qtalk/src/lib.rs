//! qtalk's qmux and qtalk's calls, byte for byte.

mod channel;
mod config;
pub mod qmux;
mod session;

pub use self::{
    channel::{Channel, ChannelReader, ChannelWriter},
    config::Config,
    qmux::{ChannelError, SessionError},
    session::Session,
};
