//! Selects the cryptography library: aws-lc or ring. No other module in this crate refers to either library
//! by name.
//!
//! If both features are enabled, aws-lc wins, so a dependency that enables ring does not affect a program
//! that chose aws-lc.

#[cfg(not(any(feature = "aws-lc", feature = "ring")))]
compile_error!("qmesh needs a cryptography library: enable the feature `aws-lc` or `ring`");

#[cfg(feature = "aws-lc")]
pub(crate) use aws_lc_rs::{digest, hmac};
#[cfg(feature = "aws-lc")]
pub(crate) use rustls::crypto::aws_lc_rs::{default_provider, sign::any_supported_type};
#[cfg(feature = "aws-lc")]
pub(crate) use webpki::aws_lc_rs as signatures;

#[cfg(not(feature = "aws-lc"))]
pub(crate) use ring::{digest, hmac};
#[cfg(not(feature = "aws-lc"))]
pub(crate) use rustls::crypto::ring::sign::any_supported_type;
#[cfg(not(feature = "aws-lc"))]
pub(crate) use webpki::ring as signatures;

#[cfg(not(feature = "aws-lc"))]
#[expect(deprecated, reason = "ring has no post-quantum key exchange, but the program has chosen it")]
pub(crate) fn default_provider() -> rustls::crypto::CryptoProvider {
    rustls::crypto::ring::default_provider()
}
