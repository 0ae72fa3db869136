//! Tests of authentication by certificate, token and JWT.

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use data_encoding::BASE64URL_NOPAD;
use qmesh::{Authority, IssueOptions, Role};
use serde_json::{Value, json};

use super::*;

const TOKEN: &str = "0123456789abcdef";

fn name(callers: &Callers, token: Option<&str>) -> Result<String, Unnamed> {
    callers.name(None, token).map(|named| named.caller.to_string())
}

#[test]
fn anonymous_access_is_opt_in_and_never_admits_an_invalid_token() {
    let callers = Callers::new().tokens(&format!("\u{feff}# ours\r\n\r\n client/ada\t{TOKEN} \r\n")).unwrap();
    assert_eq!(name(&callers, Some(TOKEN)).unwrap(), "client/ada");
    assert_eq!(name(&callers, None), Err(Unnamed::NoProof));
    let callers = callers.without_proof("anonymous").unwrap();
    assert_eq!(name(&callers, None).unwrap(), "client/anonymous");
    assert_eq!(name(&callers, Some("0123456789abcdeX")), Err(Unnamed::WrongToken));
}

#[test]
fn a_certificate_names_its_owner_until_it_expires() {
    let mut options = IssueOptions::new("ada", Role::Client);
    let seconds = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    options.not_after = UNIX_EPOCH + Duration::from_secs(seconds + 3600);
    let issued = Authority::ephemeral("test").unwrap().issue_with(&options).unwrap();
    let named = Callers::new().name(Some(&issued.credentials().unwrap().peer_identity()), None).unwrap();
    assert_eq!((named.caller.to_string(), named.until), ("client/ada".to_owned(), Some(options.not_after)));
}

#[test]
fn a_token_file_error_names_the_line_but_not_the_token() {
    for wrong in [
        "TOKEN",
        "TOKEN ada",
        "Ada TOKEN",
        "anonymous TOKEN",
        "a TOKEN\nb TOKEN",
        "a TOKEN more",
        "# c\ra \"TOKEN\"",
    ] {
        let error = Callers::new().tokens(&wrong.replace("TOKEN", TOKEN)).unwrap_err().to_string();
        assert!(error.starts_with("line ") && !error.contains(TOKEN), "{error}");
    }
    assert!(Callers::new().tokens("# none\n").is_err());
    qmesh_test_support::seeded::run(&"[ a-c#\n\r\t/]{0,60}|\\PC{0,40}", |text| {
        drop(Callers::new().tokens(&text))
    });
}

#[test]
fn a_jwt_names_its_subject_if_key_issuer_audience_and_time_are_right() {
    let [key, other] = [1, 2].map(|seed| Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap());
    let set = json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "x": BASE64URL_NOPAD.encode(key.public_key().as_ref())}]});
    let callers = Callers::new().jwt(&set.to_string(), "login", "mesh").unwrap();
    let token = |key: &Ed25519KeyPair, algorithm: &str, change: (&str, Value)| {
        let mut claims = json!({"sub": "ada", "iss": "login", "aud": "mesh", "exp": 1_u64 << 33});
        claims[change.0] = change.1;
        let parts = [json!({ "alg": algorithm }), claims]
            .map(|part| BASE64URL_NOPAD.encode(part.to_string().as_bytes()));
        let signed = parts.join(".");
        format!("{signed}.{}", BASE64URL_NOPAD.encode(key.sign(signed.as_bytes()).as_ref()))
    };
    let unchanged = || ("sub", json!("ada"));
    assert_eq!(name(&callers, Some(&token(&key, "EdDSA", unchanged()))).unwrap(), "client/ada");
    let changes = [("iss", json!("x")), ("aud", json!("x")), ("exp", json!(1)), ("exp", Value::Null)];
    let changes = changes.into_iter().chain([
        ("nbf", json!(1_u64 << 32)),
        ("sub", json!("anonymous")),
        ("sub", json!("cli")),
        ("sub", json!("A B")),
    ]);
    let wrong = changes.map(|change| token(&key, "EdDSA", change));
    for token in wrong.chain([
        token(&other, "EdDSA", unchanged()),
        token(&key, "none", unchanged()),
        token(&key, "HS256", unchanged()),
    ]) {
        assert_eq!(name(&callers, Some(&token)), Err(Unnamed::WrongToken), "{token}");
    }
    assert!(Callers::new().jwt(r#"{"keys":[]}"#, "login", "mesh").is_err());
}
