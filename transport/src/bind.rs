//! Errors from binding an endpoint.

use std::io;

use crate::Address;

/// An error from binding an endpoint. No socket or task is left behind.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BindError {
    /// This transport does not support the scheme of the address.
    #[error("{0}: this transport does not support this scheme")]
    Scheme(Address),
    /// Binding needs an IP address of this machine. The only host name that works is `localhost`.
    #[error("{0}: listen on an IP address of this host, for example quic://0.0.0.0:4433")]
    HostName(Address),
    /// The name is already bound.
    #[error("{0} is already in use")]
    Taken(Address),
    /// A setting is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The OS failed to bind the socket.
    #[error("{address}: {source}")]
    Socket {
        /// The requested address.
        address: Address,
        /// The OS error.
        source: io::Error,
    },
}

/// An invalid setting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field} {rule}")]
pub struct ConfigError {
    /// The name of the field.
    pub field: &'static str,
    /// The rule that the field violates, such as "must be at least 1".
    pub rule: &'static str,
}

impl ConfigError {
    /// Returns an error if `is_valid` is false.
    pub(crate) fn check(is_valid: bool, field: &'static str, rule: &'static str) -> Result<(), Self> {
        if is_valid { Ok(()) } else { Err(Self { field, rule }) }
    }
}
