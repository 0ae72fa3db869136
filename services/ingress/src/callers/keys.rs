//! A key set (JWKS, RFC 7517), and the check of a JWT's signature against it.

use aws_lc_rs::signature::{ECDSA_P521_SHA512_FIXED, UnparsedPublicKey};
use data_encoding::BASE64URL_NOPAD;
use jsonwebtoken::{DecodingKey, crypto};
use qmesh::Caller;
use serde::Deserialize;
use serde_json::{Value, value::RawValue};

use super::{
    error::CallersError,
    rejection::{Quoted, Rejection},
    source::Content,
    validity::{Fingerprint, fingerprint},
};

const RSA: &[&str] = &["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"];
const HMAC: &[&str] = &["HS256", "HS384", "HS512"];
const ELLIPTIC: &[&str] = &["ES256", "ES384", "ES512", "EdDSA"];

/// The keys that verify signatures.
#[derive(Default)]
pub(super) struct KeySet {
    keys: Vec<Key>,
    /// The reasons why other signing keys of the document cannot be used.
    skipped: Vec<String>,
}

struct Key {
    id: Option<String>,
    /// The algorithms that the key's type and its `alg` allow.
    algorithms: Vec<&'static str>,
    material: DecodingKey,
    fingerprint: Fingerprint,
}

/// The parts of a JWT that its signature check needs.
pub(super) struct Signed<'a> {
    pub(super) algorithm: &'static str,
    pub(super) key_id: Option<String>,
    /// The encoded header and claims.
    pub(super) message: &'a str,
    pub(super) signature: &'a str,
}

/// The keys stay unparsed, so that one key of an unknown kind does not invalidate the others.
#[derive(Deserialize)]
struct Document<'a> {
    #[serde(borrow)]
    keys: Vec<&'a RawValue>,
}

/// The members of a key, by their names in RFC 7517, RFC 7518 and RFC 8037.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Jwk {
    kty: String,
    kid: Option<String>,
    alg: Option<String>,
    r#use: Option<String>,
    key_ops: Option<Vec<String>>,
    crv: String,
    n: String,
    e: String,
    x: String,
    y: String,
    k: String,
}

/// Returns the supported algorithm with this name.
pub(super) fn algorithm(name: &str) -> Option<&'static str> {
    RSA.iter().chain(HMAC).chain(ELLIPTIC).copied().find(|known| *known == name)
}

// === impl KeySet ===

impl KeySet {
    /// Returns the fingerprint of the key that made the signature.
    pub(super) fn verify(&self, signed: &Signed<'_>) -> Result<Fingerprint, Rejection> {
        let may_be_meant =
            |key: &&Key| key.id.is_none() || signed.key_id.is_none() || key.id == signed.key_id;
        let has_algorithm = |key: &&Key| key.algorithms.contains(&signed.algorithm);
        let mut candidates = self.keys.iter().filter(may_be_meant).filter(has_algorithm);
        if let Some(key) = candidates.find(|key| key.has_signed(signed)) {
            return Ok(key.fingerprint);
        }
        let id = Quoted::new(signed.key_id.as_deref().map(Value::from).as_ref());
        let named = || self.keys.iter().filter(|key| key.id.is_some() && key.id == signed.key_id);
        Err(if named().next().is_none() {
            Rejection::UnknownKey(id)
        } else if named().any(|key| has_algorithm(&key)) {
            Rejection::Signature(id)
        } else {
            Rejection::KeyAlgorithm(id, Quoted::new(Some(&Value::from(signed.algorithm))))
        })
    }
}

impl Content for KeySet {
    const KIND: &str = "keys";
    const EMPTY: &str = "the key set has no key that can check a signature";

    fn parse(text: &str, is_public: bool) -> Result<Self, CallersError> {
        // Leave out serde's messages, which can quote a secret key.
        let document: Document<'_> = serde_json::from_str(text).map_err(|error| {
            let line = error.line();
            CallersError(format!("line {line} is invalid; expected a key set such as {{\"keys\":[…]}}"))
        })?;
        let mut set = Self::default();
        for (raw, number) in document.keys.iter().zip(1..) {
            let key = match serde_json::from_str::<Jwk>(raw.get()) {
                Ok(jwk) if !jwk.is_for_signatures() => continue,
                Ok(jwk) => jwk.into_key(is_public),
                Err(_) => Err("is malformed"),
            };
            match key {
                Ok(key) => set.keys.push(key),
                Err(why) => set.skipped.push(format!("key {number} {why}")),
            }
        }
        Ok(set)
    }

    fn len(&self) -> usize {
        self.keys.len()
    }

    fn skipped(&self) -> &[String] {
        &self.skipped
    }

    fn admits(&self, fingerprint: &Fingerprint, _caller: &Caller) -> bool {
        self.keys.iter().any(|key| key.fingerprint == *fingerprint)
    }
}

// === impl Key ===

impl Key {
    fn has_signed(&self, Signed { algorithm, message, signature, .. }: &Signed<'_>) -> bool {
        // jsonwebtoken lacks this algorithm.
        if *algorithm == "ES512" {
            let (Ok(point), Ok(signature)) =
                (self.material.try_get_as_bytes(), BASE64URL_NOPAD.decode(signature.as_bytes()))
            else {
                return false;
            };
            let key = UnparsedPublicKey::new(&ECDSA_P521_SHA512_FIXED, point);
            return key.verify(message.as_bytes(), &signature).is_ok();
        }
        let verify = |algorithm| crypto::verify(signature, message.as_bytes(), &self.material, algorithm);
        algorithm.parse().and_then(verify).unwrap_or(false)
    }
}

// === impl Jwk ===

impl Jwk {
    fn is_for_signatures(&self) -> bool {
        self.r#use.as_ref().is_none_or(|purpose| purpose == "sig")
            && self.key_ops.as_ref().is_none_or(|all| all.iter().any(|operation| operation == "verify"))
    }

    fn into_key(self, is_public: bool) -> Result<Key, &'static str> {
        let Self { kty, kid, alg, crv, n, e, x, y, k, .. } = self;
        let point = || DecodingKey::from_ec_components(&x, &y).ok();
        let (algorithms, material) = match (&*kty, &*crv) {
            ("RSA", _) => (RSA, rsa_key(&n, &e)),
            ("EC", "P-256") => (["ES256"].as_slice(), point()),
            ("EC", "P-384") => (["ES384"].as_slice(), point()),
            ("EC", "P-521") => (["ES512"].as_slice(), point()),
            ("OKP", "Ed25519") => (["EdDSA"].as_slice(), DecodingKey::from_ed_components(&x).ok()),
            ("oct", _) if is_public => return Err("is a published secret, with which anyone could sign"),
            ("oct", _) => {
                let secret = BASE64URL_NOPAD.decode(k.as_bytes()).ok();
                (HMAC, secret.and_then(|secret| DecodingKey::from_secret(&secret).ok()))
            }
            _ => return Err("has an unsupported type or curve"),
        };
        let material = material.filter(|key| !key.try_get_as_bytes().is_ok_and(|bytes| bytes.len() <= 1));
        let is_allowed = |algorithm: &&str| alg.as_deref().is_none_or(|alg| alg == *algorithm);
        let algorithms: Vec<_> = algorithms.iter().copied().filter(is_allowed).collect();
        if algorithms.is_empty() {
            return Err("has an unsupported algorithm");
        }
        let fingerprint = fingerprint([n, e, x, y, k].join(".").as_bytes());
        Ok(Key { id: kid, algorithms, material: material.ok_or("is malformed")?, fingerprint })
    }
}

/// Some libraries write an integer with a leading zero byte (RFC 7518, section 6.3.1.1), which aws-lc rejects.
fn rsa_key(modulus: &str, exponent: &str) -> Option<DecodingKey> {
    let minimal = |integer: &str| {
        let bytes = BASE64URL_NOPAD.decode(integer.trim_end_matches('=').as_bytes()).ok()?;
        Some(BASE64URL_NOPAD.encode(&bytes[bytes.iter().position(|byte| *byte != 0)?..]))
    };
    DecodingKey::from_rsa_components(&minimal(modulus)?, &minimal(exponent)?).ok()
}
