//! Parses a JWT (RFC 7519), and checks its claims. Sans-I/O.

use std::{
    fmt,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use data_encoding::BASE64URL_NOPAD;
use qmesh::Caller;
use serde_json::{Map, Value};

use super::{
    keys::{self, Signed},
    names,
    rejection::{Quoted, Rejection},
};

/// How far a token's `nbf` may lie in the future, because the issuer's clock may be ahead. `exp` is exact.
const LEEWAY: Duration = Duration::from_secs(60);

/// The claims that a token must have.
#[derive(Clone, Debug)]
pub(super) struct Expected {
    pub(super) issuer: String,
    pub(super) audience: String,
    pub(super) audience_claim: String,
    pub(super) name_claim: String,
}

/// A token whose claims are acceptable, but whose signature has not been checked.
pub(super) struct Unverified<'a> {
    pub(super) signed: Signed<'a>,
    pub(super) caller: Caller,
    /// `None` if the token expires later than the system can represent.
    pub(super) until: Option<SystemTime>,
    pub(super) claims: Claims,
}

/// The claims of a JWT, as a JSON object.
#[derive(Clone)]
pub(super) struct Claims(pub(super) Arc<str>);

type Object = Map<String, Value>;

impl Expected {
    /// Checks everything but the signature. The claims come first, so that a token that is expired or meant
    /// for someone else never causes a fetch of the key set.
    pub(super) fn check<'a>(&self, token: &'a str, now: SystemTime) -> Result<Unverified<'a>, Rejection> {
        let (message, signature) = token.rsplit_once('.').ok_or(Rejection::Malformed)?;
        let (header, claims) = message.split_once('.').ok_or(Rejection::Malformed)?;
        let (header, claims) = (decode(header)?, decode(claims)?);
        let algorithm = header.get("alg").and_then(Value::as_str).and_then(keys::algorithm);
        let algorithm = algorithm.ok_or_else(|| Rejection::Algorithm(Quoted::new(header.get("alg"))))?;
        if header.contains_key("crit") {
            return Err(Rejection::Critical);
        }
        self.check_parties(&claims)?;
        let until = check_times(&claims, now)?;
        let key_id = header.get("kid").and_then(Value::as_str).map(str::to_owned);
        let signed = Signed { algorithm, key_id, message, signature };
        Ok(Unverified {
            signed,
            caller: self.caller(&claims)?,
            until,
            claims: Claims(Value::Object(claims).to_string().into()),
        })
    }

    fn check_parties(&self, claims: &Object) -> Result<(), Rejection> {
        let (issuer, audience) = (claims.get("iss"), claims.get(&self.audience_claim));
        if !contains(issuer, &self.issuer) {
            return Err(Rejection::Issuer { found: Quoted::new(issuer), expected: self.issuer.clone() });
        }
        if !contains(audience, &self.audience) {
            let (claim, expected) = (self.audience_claim.clone(), self.audience.clone());
            return Err(Rejection::Audience { claim, found: Quoted::new(audience), expected });
        }
        Ok(())
    }

    fn caller(&self, claims: &Object) -> Result<Caller, Rejection> {
        let subject = claims.get(&self.name_claim).and_then(Value::as_str).filter(|text| !text.is_empty());
        let subject = subject.ok_or_else(|| Rejection::Name(self.name_claim.clone()))?;
        // Many issuers let a user enter any address. Some write the flag as a string, and Entra has its own.
        let flag = claims.get("email_verified").or_else(|| claims.get("xms_edov"));
        let is_verified = flag.is_some_and(|flag| *flag == true || *flag == "true");
        if self.name_claim == "email" && !is_verified {
            return Err(Rejection::UnverifiedEmail);
        }
        Ok(names::caller_of(subject))
    }
}

fn decode(part: &str) -> Result<Object, Rejection> {
    let json = BASE64URL_NOPAD.decode(part.as_bytes()).ok();
    json.and_then(|json| serde_json::from_slice(&json).ok()).ok_or(Rejection::Malformed)
}

/// Whether a claim is the string `wanted`, or an array that contains it.
fn contains(claim: Option<&Value>, wanted: &str) -> bool {
    match claim {
        Some(Value::Array(values)) => values.iter().any(|value| value == wanted),
        _ => claim.is_some_and(|value| value == wanted),
    }
}

/// Checks `exp` and `nbf`, and returns the expiry time.
fn check_times(claims: &Object, now: SystemTime) -> Result<Option<SystemTime>, Rejection> {
    let now = now.duration_since(UNIX_EPOCH).unwrap_or_default();
    let time = |name: &'static str| {
        let seconds = claims.get(name).and_then(Value::as_f64);
        seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok()).ok_or(Rejection::Time(name))
    };
    let expires = time("exp")?;
    if let Some(past) = now.checked_sub(expires) {
        return Err(Rejection::Expired(past.as_secs()));
    }
    let starts = if claims.contains_key("nbf") { time("nbf")? } else { Duration::ZERO };
    let early = starts.saturating_sub(now);
    if early > LEEWAY { Err(Rejection::Early(early.as_secs())) } else { Ok(UNIX_EPOCH.checked_add(expires)) }
}

// === impl Claims ===

/// Omits the content, which is personal data.
impl fmt::Debug for Claims {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Claims")
    }
}
