//! Fuzz targets for tokens, key sets and discovery documents.

use std::time::{Duration, UNIX_EPOCH};

use data_encoding::BASE64URL_NOPAD;

use super::{
    JwtIssuer, fetch,
    keys::{KeySet, Signed},
    names,
    source::Content as _,
    tokens::Tokens,
};

/// Fuzzes a JWT, as it arrives and as the JSON of its header and claims on two lines.
///
/// # Panics
/// A token gets a reserved name, or an error contains a control character.
pub fn ingress_jwt(bytes: &[u8]) {
    let parts: Vec<_> =
        bytes.splitn(2, |byte| *byte == b'\n').map(|part| BASE64URL_NOPAD.encode(part)).collect();
    let expected = JwtIssuer::new("login", "mesh").expected;
    for token in [String::from_utf8_lossy(bytes).into_owned(), parts.join(".") + ".AA"] {
        match expected.check(&token, UNIX_EPOCH + Duration::from_secs(1000)) {
            Ok(token) => assert!(!["anonymous", "cli", "console"].contains(&token.caller.name())),
            Err(rejection) => assert!(!rejection.to_string().contains(char::is_control)),
        }
    }
}

/// Fuzzes the texts that a listener loads: a key set, a discovery document and a token file.
/// They also pass through the check of a map's values.
///
/// # Panics
/// An invariant of the loaded content is violated.
pub fn ingress_documents(bytes: &[u8]) {
    drop(crate::replicas::check_exact(bytes));
    let Ok(text) = str::from_utf8(bytes) else { return };
    if let Ok(keys) = KeySet::parse(text, false) {
        for algorithm in ["RS256", "ES256", "ES512", "EdDSA", "HS256"] {
            assert!(
                keys.verify(&Signed { algorithm, key_id: None, message: "a.b", signature: "AA" }).is_err()
            );
        }
    }
    if let Ok(url) = fetch::key_set_url(text, "https://login.example", true) {
        assert!(url.to_string().starts_with("https://"));
    }
    drop(Tokens::parse(text, false));
    let caller = names::caller_of(text);
    assert_eq!(caller.name() == text, !names::is_derived(caller.name()));
}
