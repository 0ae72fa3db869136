//! The errors of authentication and of its settings.

/// An authentication failure. The message never contains any part of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[doc(alias = "Unauthenticated")]
pub enum Unnamed {
    /// The client has neither a certificate nor a token, and anonymous clients are not allowed.
    #[error("a certificate of the mesh or a token is needed")]
    NoProof,
    /// The token failed a check.
    #[error("the token is unknown, expired, or for another issuer or audience; the node logs the reason")]
    WrongToken,
    /// The token may be valid, but its key is unknown and the issuer's keys could not be fetched. The client
    /// can retry with the same token.
    #[error("the token cannot be checked, because the keys of its issuer are unavailable")]
    KeysUnavailable,
}

/// An invalid [`Callers`](crate::Callers) setting. The message never contains any part of a token.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct CallersError(pub(super) String);
