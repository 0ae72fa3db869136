//! Authenticates external clients by certificate, bearer token or JWT.
//!
//! - `names`, `tokens`, `keys`, `claims`: the formats and their checks, without I/O
//! - `fetch`, `origin`, `source`: reloading tokens and keys from files and URLs
//! - `validity`: the check that a listener repeats while a caller is connected

mod claims;
mod error;
mod fetch;
#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) mod fuzzing;
mod issuer;
mod keys;
mod names;
mod origin;
mod rejection;
mod source;
mod tokens;
mod validity;

use std::{fmt, path::PathBuf, sync::Arc, time::SystemTime};

use qmesh::{Caller, NodeRef, identity::PeerIdentity};
use tokio_util::task::AbortOnDropHandle;

use self::{
    claims::{Claims, Expected, Unverified},
    keys::KeySet,
    origin::TextFile,
    rejection::{Rejection, RejectionLog},
    source::{Content as _, Source, Stale},
    tokens::Tokens,
    validity::{Credential, Fingerprint, fingerprint},
};
pub use self::{
    error::{CallersError, Unnamed},
    issuer::JwtIssuer,
    validity::{Lapsed, Validity, check_proof},
};

/// The authentication settings of a listener, which map each client to a caller name. A mesh certificate
/// always authenticates its owner. By default, all other clients are rejected.
///
/// Clones share their token file and key set.
#[derive(Clone, Default)]
#[must_use]
pub struct Callers {
    tokens: Tokens,
    token_file: Option<Arc<Source<Tokens>>>,
    jwt: Option<Jwt>,
    /// The name given to clients without credentials, if they are admitted.
    without_proof: Option<Caller>,
    rejections: Arc<RejectionLog>,
}

#[derive(Clone)]
struct Jwt {
    expected: Expected,
    keys: Arc<Source<KeySet>>,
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
    credential: Option<Credential>,
    claims: Option<Claims>,
}

/// Reloads the token file and the key set until it is dropped. See [`Callers::follow`].
#[derive(Debug)]
#[must_use = "tokens and keys are no longer reloaded when this is dropped"]
pub struct Following {
    _tasks: Vec<AbortOnDropHandle<()>>,
}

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
        if self.tokens.add(text)? == 0 { Err(CallersError(Tokens::EMPTY.to_owned())) } else { Ok(self) }
    }

    /// Like [`tokens`](Self::tokens), but reads a file, and replaces any earlier file. Changes apply within
    /// two seconds, and removing a token closes its streams and sessions. While the file is missing or
    /// invalid, its last valid content stays in use.
    ///
    /// # Errors
    /// The file cannot be read, or as [`tokens`](Self::tokens).
    pub fn token_file(mut self, path: impl Into<PathBuf>) -> Result<Self, CallersError> {
        self.token_file = Some(Arc::new(Source::file(TextFile { path: path.into() })?));
        Ok(self)
    }

    /// Like [`jwt_issuer`](Self::jwt_issuer), with the text of a key set (JWKS) that never changes.
    ///
    /// # Errors
    /// The set cannot be read, or has no key that can check a signature.
    pub fn jwt(mut self, key_set: &str, issuer: &str, audience: &str) -> Result<Self, CallersError> {
        let keys = Arc::new(Source::fixed(key_set)?);
        self.jwt = Some(Jwt { expected: JwtIssuer::new(issuer, audience).expected, keys });
        Ok(self)
    }

    /// Accepts the JSON Web Tokens of this issuer, and replaces any earlier issuer. A token must have `exp`,
    /// and authenticates its bearer as the [caller of its subject](JwtIssuer::caller_of).
    ///
    /// # Errors
    /// A URL, the key file or the CA certificates are invalid. An unreachable issuer is not an error.
    pub fn jwt_issuer(mut self, issuer: JwtIssuer) -> Result<Self, CallersError> {
        self.jwt = Some(Jwt { keys: Arc::new(issuer.open_keys()?), expected: issuer.expected });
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

    /// Starts reloading the token file and the key set on `node`. A listener keeps the result while its port
    /// is open. Listeners that share these settings also share the work.
    ///
    /// # Panics
    /// As [`NodeRef::spawn`].
    pub fn follow(&self, node: &NodeRef) -> Following {
        let tokens = self.token_file.clone().map(|tokens| node.spawn(tokens.follow(node.clone())));
        let keys = self.jwt.as_ref().map(|jwt| node.spawn(Arc::clone(&jwt.keys).follow(node.clone())));
        Following { _tasks: tokens.into_iter().chain(keys).map(AbortOnDropHandle::new).collect() }
    }

    /// Authenticates a client by its verified certificate, or else by its token, or else as anonymous if that
    /// is allowed. If a JWT's key is unknown, waits a few seconds for [`follow`](Self::follow) to reload the
    /// key set. Logs the check that a token failed, at a limited rate.
    ///
    /// # Errors
    /// Authentication failed. An invalid token does not fall back to anonymous access.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn authenticate(
        &self,
        certificate: Option<&PeerIdentity>,
        token: Option<&str>,
    ) -> Result<Named, Unnamed> {
        let (None, Some(token)) = (certificate, token) else { return self.name(certificate, token) };
        if let Some(named) = self.holder_of(token) {
            return Ok(named);
        }
        let named = match (self.subject_of(token), &self.jwt) {
            (Err(unknown @ Rejection::UnknownKey(_)), Some(jwt)) => {
                Box::pin(jwt.name_after_load(token, unknown)).await
            }
            (named, _) => named,
        };
        let named = named.inspect_err(|rejection| self.rejections.report(rejection))?;
        self.tokens.warn_if_shared(&named.caller);
        self.token_file.iter().for_each(|file| file.current().warn_if_shared(&named.caller));
        Ok(named)
    }

    /// Like [`authenticate`](Self::authenticate), but uses only the keys that are loaded, and logs nothing.
    ///
    /// # Errors
    /// Authentication failed. An invalid token does not fall back to anonymous access.
    pub fn name(&self, certificate: Option<&PeerIdentity>, token: Option<&str>) -> Result<Named, Unnamed> {
        match (certificate, token) {
            (Some(peer), _) => Ok(Named { until: peer.valid_until(), ..Named::lasting(peer.clone().into()) }),
            (None, Some(token)) => Ok(self.bearer_of(token)?),
            (None, None) => self.without_proof.clone().map(Named::lasting).ok_or(Unnamed::NoProof),
        }
    }

    /// Whether a listener should ask clients for credentials. It should if anonymous clients are rejected, or
    /// if tokens or JWTs are configured.
    #[must_use]
    pub fn asks_for_proof(&self) -> bool {
        self.without_proof.is_none()
            || self.tokens.len() > 0
            || self.token_file.is_some()
            || self.jwt.is_some()
    }

    fn bearer_of(&self, token: &str) -> Result<Named, Rejection> {
        self.holder_of(token).map_or_else(|| self.subject_of(token), Ok)
    }

    /// Looks `token` up among the bearer tokens.
    fn holder_of(&self, token: &str) -> Option<Named> {
        let fingerprint = fingerprint(token.as_bytes());
        if let Some(caller) = self.tokens.caller(&fingerprint) {
            return Some(Named::lasting(caller));
        }
        let file = self.token_file.as_ref()?;
        let caller = file.current().caller(&fingerprint)?;
        let credential = Some(Credential { set: Arc::<Source<Tokens>>::clone(file), fingerprint });
        Some(Named { caller, until: None, credential, claims: None })
    }

    /// Checks `token` as a JWT.
    fn subject_of(&self, token: &str) -> Result<Named, Rejection> {
        self.jwt.as_ref().ok_or(Rejection::Unknown)?.name(token)
    }
}

impl fmt::Debug for Callers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Callers").field("without_proof", &self.without_proof).finish_non_exhaustive()
    }
}

// === impl Jwt ===

impl Jwt {
    fn name(&self, token: &str) -> Result<Named, Rejection> {
        let token = self.expected.check(token, SystemTime::now())?;
        let key = self.keys.current().verify(&token.signed)?;
        Ok(self.signed_by(key, token))
    }

    /// Checks a token again with the next key set. Returns `unknown` if that set lacks the key too.
    async fn name_after_load(&self, token: &str, unknown: Rejection) -> Result<Named, Rejection> {
        let token = self.expected.check(token, SystemTime::now())?;
        let verify = |keys: &KeySet| {
            Some(keys.verify(&token.signed)).filter(|result| !matches!(result, Err(Rejection::UnknownKey(_))))
        };
        let verified = self.keys.find_after_load(verify).await.map_err(|Stale| Rejection::KeysUnavailable)?;
        Ok(self.signed_by(verified.ok_or(unknown)??, token))
    }

    fn signed_by(&self, key: Fingerprint, token: Unverified<'_>) -> Named {
        let credential = Credential { set: Arc::<Source<KeySet>>::clone(&self.keys), fingerprint: key };
        Named {
            caller: token.caller,
            until: token.until,
            credential: Some(credential),
            claims: Some(token.claims),
        }
    }
}

// === impl Named ===

impl Named {
    /// A caller whose credentials neither expire nor can be withdrawn.
    const fn lasting(caller: Caller) -> Self {
        Self { caller, until: None, credential: None, claims: None }
    }

    /// Returns the claims of the caller's JWT, as a JSON object.
    #[must_use]
    pub fn claims(&self) -> Option<Arc<str>> {
        self.claims.clone().map(|Claims(json)| json)
    }

    /// Returns the conditions under which the caller stays authenticated.
    #[must_use]
    pub fn validity(&self) -> Validity {
        Validity { until: self.until, credential: self.credential.clone() }
    }
}

#[cfg(test)]
mod tests;
