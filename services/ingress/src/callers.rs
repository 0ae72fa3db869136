//! Authenticates external clients by certificate, bearer token or JWT.

use std::{
    collections::BTreeMap,
    fmt,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use aws_lc_rs::digest::{SHA256, digest};
use jsonwebtoken::{DecodingKey, Validation, jwk::JwkSet};
use qmesh::{Caller, NodeRef, PeerIdentity, identity::CertificateRefused};
use serde::Deserialize;

/// The name reserved for unauthenticated callers. No token can have it.
const ANONYMOUS: &str = "anonymous";
/// The shortest token in bytes.
const TOKEN_BYTES_MIN: usize = 16;

/// The authentication settings of a listener, which map each client to a caller name. A mesh certificate
/// always authenticates its owner. By default, all other clients are rejected.
#[derive(Clone, Default)]
#[must_use]
pub struct Callers {
    /// Keyed by the token's digest, so that lookup timing reveals nothing about tokens.
    tokens: BTreeMap<Vec<u8>, Caller>,
    jwt: Option<Jwt>,
    /// The name given to clients without credentials, if they are admitted.
    without_proof: Option<Caller>,
}

#[derive(Clone)]
struct Jwt {
    keys: Vec<DecodingKey>,
    issuer: String,
    audience: String,
}

#[derive(Deserialize)]
struct Claims {
    sub: String,
    exp: f64,
}

/// An authenticated caller.
#[derive(Clone, Debug)]
#[non_exhaustive]
#[doc(alias = "Authenticated")]
pub struct Named {
    /// The caller's identity, which rules match on.
    pub caller: Caller,
    /// When the caller's token or certificate expires.
    pub until: Option<SystemTime>,
}

/// An authentication failure. The message never contains any part of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[doc(alias = "Unauthenticated")]
pub enum Unnamed {
    /// The client has neither a certificate nor a token, and anonymous clients are not allowed.
    #[error("a certificate of the mesh or a token is needed")]
    NoProof,
    /// The token is unknown, expired, or for another audience.
    #[error("the token is unknown, expired or for another audience, or its subject is not a valid name")]
    WrongToken,
}

/// The reason why a caller's credentials are no longer valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Lapsed {
    /// The token has expired.
    #[error("the token has expired")]
    TokenExpired,
    /// The certificate comes from a CA that the node no longer trusts.
    #[error("the authority of the certificate is no longer trusted")]
    Untrusted,
    /// The certificate has expired.
    #[error("the certificate has expired")]
    CertificateExpired,
    /// The node has received a revocation of the certificate.
    #[error("the certificate is revoked")]
    Revoked,
}

/// An invalid [`Callers`] setting. The message never contains any part of a token.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct CallersError(String);

impl Callers {
    /// Creates settings that accept only mesh certificates.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds bearer tokens. Each line of `text` has a name, a space and a token of at least 16 characters. The
    /// token authenticates its bearer as `client/NAME`. Lines that start with `#` are comments.
    ///
    /// # Errors
    /// A line is malformed, two names have the same token, or there is no token.
    pub fn tokens(mut self, text: &str) -> Result<Self, CallersError> {
        let (text, tokens_before) =
            (text.trim_start_matches('\u{feff}').replace("\r\n", "\n"), self.tokens.len());
        let lines = text.split(['\n', '\r']).map(str::trim).zip(1..);
        for (line, number) in lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#')) {
            let line_error = |why: &str| CallersError(format!("line {number}: {why}"));
            let [name, token] = line.split_whitespace().collect::<Vec<_>>()[..] else {
                return Err(line_error("write a name, a space and a token"));
            };
            let caller =
                authenticated_caller(name.strip_prefix("client/").unwrap_or(name)).ok_or_else(|| {
                    line_error("a name has 1 to 63 of a-z, 0-9, `-`, `_` and `.`, and is not `anonymous`")
                })?;
            if token.len() < TOKEN_BYTES_MIN {
                return Err(line_error(
                    "a token must have at least 16 characters; generate one with `openssl rand -hex 16`",
                ));
            }
            if token.starts_with(['"', '\'']) {
                return Err(line_error("write the token without quotes"));
            }
            if self.tokens.insert(hash(token), caller).is_some() {
                return Err(line_error("an earlier line has the same token"));
            }
        }
        if self.tokens.len() == tokens_before {
            return Err(CallersError(
                "there is no token; write a name, a space and a token on each line".to_owned(),
            ));
        }
        Ok(self)
    }

    /// Accepts JSON Web Tokens from this issuer and for this audience, signed by a key in this set (JWKS). A
    /// token must have `exp`, and authenticates its bearer as `client/SUB`.
    ///
    /// # Errors
    /// The set cannot be read, or has no key that can check a signature.
    pub fn jwt(mut self, key_set: &str, issuer: &str, audience: &str) -> Result<Self, CallersError> {
        let set: JwkSet = serde_json::from_str(key_set.trim_start_matches('\u{feff}')).map_err(|error| {
            CallersError(format!(
                "line {} is invalid; expected a key set such as {{\"keys\":[…]}}",
                error.line()
            ))
        })?;
        let keys: Vec<_> = set.keys.iter().filter_map(|key| DecodingKey::from_jwk(key).ok()).collect();
        if keys.is_empty() {
            return Err(CallersError("the key set has no key that can check a signature".to_owned()));
        }
        self.jwt = Some(Jwt { keys, issuer: issuer.to_owned(), audience: audience.to_owned() });
        Ok(self)
    }

    /// Admits clients with neither a certificate nor a token as `client/NAME`. The usual name is `anonymous`.
    ///
    /// # Errors
    /// The name is not a valid client name.
    pub fn without_proof(mut self, name: &str) -> Result<Self, CallersError> {
        let invalid_name = || {
            CallersError(format!("{name:?} is not a valid name: write 1 to 63 of a-z, 0-9, `-`, `_` and `.`"))
        };
        self.without_proof =
            Some(Caller::outside(name.strip_prefix("client/").unwrap_or(name)).ok_or_else(invalid_name)?);
        Ok(self)
    }

    /// Authenticates a client by its verified certificate, or else by its token, or else as anonymous if that
    /// is allowed.
    ///
    /// # Errors
    /// Authentication failed. An invalid token does not fall back to anonymous access.
    pub fn name(&self, certificate: Option<&PeerIdentity>, token: Option<&str>) -> Result<Named, Unnamed> {
        let without_expiry = |caller: &Caller| Named { caller: caller.clone(), until: None };
        match (certificate, token) {
            (Some(peer), _) => Ok(Named { caller: peer.clone().into(), until: peer.valid_until() }),
            (None, Some(token)) => {
                let known = self.tokens.get(&hash(token)).map(without_expiry);
                known.or_else(|| self.jwt.as_ref()?.name(token)).ok_or(Unnamed::WrongToken)
            }
            (None, None) => self.without_proof.as_ref().map(without_expiry).ok_or(Unnamed::NoProof),
        }
    }

    /// Whether a listener should ask clients for credentials. It should if anonymous clients are rejected, or
    /// if tokens or JWTs are configured.
    #[must_use]
    pub fn asks_for_proof(&self) -> bool {
        self.without_proof.is_none() || !self.tokens.is_empty() || self.jwt.is_some()
    }
}

impl Jwt {
    fn name(&self, token: &str) -> Option<Named> {
        let claims = self.keys.iter().find_map(|key| {
            let mut validation = Validation::new_for_family(key.family());
            validation.set_issuer(&[&self.issuer]);
            validation.set_audience(&[&self.audience]);
            validation.set_required_spec_claims(&["exp", "iss", "aud", "sub"]);
            (validation.validate_nbf, validation.leeway) = (true, 0);
            jsonwebtoken::decode::<Claims>(token, key, &validation).ok()
        });
        let Claims { sub, exp } = claims?.claims;
        let until = Duration::try_from_secs_f64(exp).ok().and_then(|since| UNIX_EPOCH.checked_add(since));
        // Reject the subjects `cli` and `console`, which are reserved for operators. An issuer may let its
        // users choose their own subjects.
        Some(Named {
            caller: authenticated_caller(&sub).filter(|_| sub != "cli" && sub != "console")?,
            until,
        })
    }
}

/// Checks that a caller's credentials are still valid. They expire at [`until`](Named::until), by the clock
/// of `node`. A listener repeats this check while the caller is connected.
///
/// # Errors
/// The credentials have expired or are revoked.
pub fn check_proof(node: &NodeRef, caller: &Caller, until: Option<SystemTime>) -> Result<(), Lapsed> {
    let has_expired = until.is_some_and(|until| until <= node.now());
    match caller.identity() {
        None if has_expired => Err(Lapsed::TokenExpired),
        Some(_) if has_expired => Err(Lapsed::CertificateExpired),
        Some(peer) => node.credentials().check_peer(peer, node.now()).map_err(|refused| match refused {
            CertificateRefused::Revoked => Lapsed::Revoked,
            CertificateRefused::Expired { .. } => Lapsed::CertificateExpired,
            _ => Lapsed::Untrusted,
        }),
        None => Ok(()),
    }
}

/// The external caller `client/NAME`. Returns `None` if `name` is invalid or is `anonymous`.
fn authenticated_caller(name: &str) -> Option<Caller> {
    Caller::outside(name).filter(|_| name != ANONYMOUS)
}

fn hash(token: &str) -> Vec<u8> {
    digest(&SHA256, token.as_bytes()).as_ref().to_vec()
}

// === impl Callers ===

impl fmt::Debug for Callers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Callers").field("without_proof", &self.without_proof).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
