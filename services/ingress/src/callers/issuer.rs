//! The settings for the JSON Web Tokens of an identity provider.

use std::path::PathBuf;

use qmesh::{Caller, net::HttpProxy};

use super::{
    claims::Expected, error::CallersError, fetch::Remote, keys::KeySet, names, origin::TextFile,
    source::Source,
};

/// An identity provider whose JSON Web Tokens (JWTs) a listener accepts. Pass it to
/// [`Callers::jwt_issuer`](crate::Callers::jwt_issuer).
///
/// ```
/// use qmesh_ingress::{Callers, JwtIssuer};
///
/// let issuer = JwtIssuer::new("https://login.example/", "shop").name_claim("email");
/// let callers = Callers::new().jwt_issuer(issuer)?;
/// # Ok::<_, qmesh_ingress::CallersError>(())
/// ```
///
/// A listener fetches the issuer's keys when it opens, every five minutes, and when a token names an unknown
/// key. While the issuer is unreachable, the last key set stays in use. A node with a data directory also
/// keeps that set across restarts.
#[derive(Clone, Debug)]
#[must_use]
pub struct JwtIssuer {
    pub(super) expected: Expected,
    keys: Keys,
    authorities: Option<String>,
    proxy: Option<HttpProxy>,
}

#[derive(Clone, Debug)]
enum Keys {
    Discovered,
    Url(String),
    File(PathBuf),
}

impl JwtIssuer {
    /// Accepts tokens whose `iss` is exactly `issuer`, and whose `aud` is or contains `audience`. By default,
    /// the keys are found by OpenID Connect discovery at the URL `issuer`.
    pub fn new(issuer: impl Into<String>, audience: impl Into<String>) -> Self {
        let (issuer, audience) = (issuer.into(), audience.into());
        let expected = Expected { issuer, audience, audience_claim: "aud".into(), name_claim: "sub".into() };
        Self { expected, keys: Keys::Discovered, authorities: None, proxy: None }
    }

    /// Fetches the key set (JWKS) from this URL. It must use HTTPS, except on loopback.
    pub fn keys_url(mut self, url: impl Into<String>) -> Self {
        self.keys = Keys::Url(url.into());
        self
    }

    /// Reads the key set (JWKS) from this file. Changes apply within two seconds.
    pub fn keys_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.keys = Keys::File(path.into());
        self
    }

    /// Takes the subject from this claim instead of `sub`. Choose a claim that users cannot set themselves.
    /// With `email`, a token's `email_verified` (or Microsoft Entra's `xms_edov`) must be true.
    pub fn name_claim(mut self, claim: impl Into<String>) -> Self {
        self.expected.name_claim = claim.into();
        self
    }

    /// Looks for the audience in this claim instead of `aud`, such as `client_id`.
    pub fn audience_claim(mut self, claim: impl Into<String>) -> Self {
        self.expected.audience_claim = claim.into();
        self
    }

    /// Verifies the issuer's web server with these CA certificates (PEM) instead of the system's.
    pub fn authorities(mut self, pem: impl Into<String>) -> Self {
        self.authorities = Some(pem.into());
        self
    }

    /// Fetches through this HTTP proxy. No environment variable is read.
    pub fn proxy(mut self, proxy: HttpProxy) -> Self {
        self.proxy = Some(proxy);
        self
    }

    /// Returns the caller that a subject authenticates as, for writing rules.
    ///
    /// A subject that is a valid name keeps it, except `anonymous`, `cli` and `console`. Any other subject
    /// gets a name with its digest, which no other subject and no bearer token can have:
    ///
    /// ```
    /// use qmesh_ingress::JwtIssuer;
    ///
    /// assert_eq!(JwtIssuer::caller_of("ann").name(), "ann");
    /// assert_eq!(JwtIssuer::caller_of("auth0|123").name(), "jwt.auth0_123.ibbuixvn53vsuxmillz4cm7wb3");
    /// ```
    #[must_use]
    pub fn caller_of(subject: &str) -> Caller {
        names::caller_of(subject)
    }

    pub(super) fn open_keys(&self) -> Result<Source<KeySet>, CallersError> {
        let url = match &self.keys {
            Keys::File(path) => return Source::file(TextFile { path: path.clone() }),
            Keys::Url(url) => Some(url.as_str()),
            Keys::Discovered => None,
        };
        Remote::new(url, &self.expected.issuer, self.authorities.as_deref(), self.proxy.clone())
            .map(Source::remote)
    }
}
