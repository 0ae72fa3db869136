//! Tests of authentication by certificate, token and JWT.

use std::{
    fs,
    path::Path,
    time::{Duration, UNIX_EPOCH},
};

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use data_encoding::BASE64URL_NOPAD;
use qmesh::{
    Authority, Identity, MemoryNetwork, Node,
    identity::{IssueOptions, Role},
};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::*;

const TOKEN: &str = "0123456789abcdef";

fn name(callers: &Callers, token: Option<&str>) -> Result<String, Unnamed> {
    callers.name(None, token).map(|named| named.caller.to_string())
}

#[test]
fn anonymous_access_is_opt_in_and_never_admits_an_invalid_token() {
    let callers = Callers::new().tokens(&format!("# ours\r\n\r\n client/ada\t{TOKEN} \r\n")).unwrap();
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
        "jwt.auth0_123.ibbuixvn53vsuxmillz4cm7wb3 TOKEN",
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

fn key_pair(seed: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap()
}

/// Returns `object` with the members of `changes`. A null removes a member.
fn with(mut object: Value, changes: &Value) -> Value {
    let members = object.as_object_mut().unwrap();
    members.extend(changes.as_object().unwrap().clone());
    members.retain(|_, value| !value.is_null());
    object
}

/// The public key of `seed`, with the seed as its id.
fn jwk(seed: u8, changes: &Value) -> Value {
    let x = BASE64URL_NOPAD.encode(key_pair(seed).public_key().as_ref());
    with(json!({"kty": "OKP", "crv": "Ed25519", "kid": seed.to_string(), "x": x}), changes)
}

fn key_set(seeds: &[u8]) -> String {
    json!({"keys": seeds.iter().map(|seed| jwk(*seed, &json!({}))).collect::<Vec<_>>()}).to_string()
}

/// A token that the key of `seed` has signed, with changes to a valid header and valid claims.
fn changed_jwt(seed: u8, header: &Value, claims: &Value) -> String {
    let header = with(json!({"alg": "EdDSA", "kid": seed.to_string()}), header);
    let claims = with(json!({"sub": "ada", "iss": "login", "aud": "mesh", "exp": 1_u64 << 33}), claims);
    let message = [header, claims].map(|part| BASE64URL_NOPAD.encode(part.to_string().as_bytes())).join(".");
    format!("{message}.{}", BASE64URL_NOPAD.encode(key_pair(seed).sign(message.as_bytes()).as_ref()))
}

fn jwt(seed: u8) -> String {
    changed_jwt(seed, &json!({}), &json!({}))
}

async fn start_node() -> Node {
    let identity = Identity::issued_by(&Authority::ephemeral("test").unwrap());
    Box::pin(Node::builder("front").identity(identity).memory(&MemoryNetwork::new(1)).start()).await.unwrap()
}

#[test]
fn a_jwt_names_its_subject_if_key_issuer_audience_and_time_are_right() {
    let callers = Callers::new().jwt(&key_set(&[1, 3]), "login", "mesh").unwrap();
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    for (header, claims) in [
        (json!({}), json!({})),
        (json!({"kid": null}), json!({"aud": ["other", "mesh"]})),
        (json!({}), json!({"nbf": now + 30})),
    ] {
        assert_eq!(name(&callers, Some(&changed_jwt(1, &header, &claims))).unwrap(), "client/ada");
    }
    let claims = |changes| changed_jwt(1, &json!({}), &changes);
    let header = |changes| changed_jwt(1, &changes, &json!({}));
    for (token, reason) in [
        (claims(json!({"iss": "login/"})), r#"its issuer is "login/", not "login""#),
        (claims(json!({"aud": ["x\n"]})), r#"is ["x\n"], not "mesh""#),
        (claims(json!({"aud": null})), "`aud`, is missing"),
        (claims(json!({"exp": now - 1})), "it expired"),
        (claims(json!({"exp": null})), "`exp` is missing"),
        (claims(json!({"nbf": now + 600})), "check the clocks"),
        (claims(json!({"nbf": "soon"})), "`nbf` is missing or not a number"),
        (claims(json!({"sub": ""})), "the claim `sub`"),
        (claims(json!({"sub": 7})), "the claim `sub`"),
        (header(json!({"alg": "none"})), r#"algorithm "none" is not supported"#),
        (header(json!({"alg": "HS256"})), r#"is not for the algorithm "HS256""#),
        (header(json!({"crit": ["b64"]})), "`crit`"),
        (header(json!({"kid": "3"})), r#"does not match its key "3""#),
        (jwt(2), r#"its key id is "2""#),
        (changed_jwt(2, &json!({"kid": null}), &json!({})), "its key id is missing"),
        (TOKEN.to_owned(), "nor a signed JWT"),
    ] {
        assert_eq!(name(&callers, Some(&token)), Err(Unnamed::WrongToken), "{reason}");
        let logged = callers.bearer_of(&token).unwrap_err().to_string();
        assert!(logged.contains(reason) && token.split('.').all(|part| !logged.contains(part)), "{logged}");
    }
    assert!(Callers::new().jwt(r#"{"keys":[]}"#, "login", "mesh").is_err());
}

#[test]
fn a_key_verifies_only_what_its_members_allow() {
    for (changes, verifies) in [
        (json!({"use": "sig", "alg": "EdDSA", "key_ops": ["verify"]}), true),
        (json!({"kid": null}), true),
        (json!({"use": "enc"}), false),
        (json!({"key_ops": ["encrypt"]}), false),
        (json!({"alg": "RS256"}), false),
        (json!({"crv": "Ed448"}), false),
        (json!({"x": 7}), false),
    ] {
        let keys = json!({"keys": [{"kty": "future"}, jwk(1, &changes), jwk(2, &json!({}))]});
        let callers = Callers::new().jwt(&keys.to_string(), "login", "mesh").unwrap();
        assert_eq!(name(&callers, Some(&jwt(1))).is_ok(), verifies, "{changes}");
    }
    let secret = r#"{"keys":[{"kty":"oct","k":"c2VjcmV0"}]}"#;
    assert_eq!([false, true].map(|is_public| KeySet::parse(secret, is_public).unwrap().len()), [1, 0]);
}

#[test]
fn every_subject_has_its_own_stable_name() {
    let name = |subject: &str| JwtIssuer::caller_of(subject).name().to_owned();
    for kept in ["ann", "108204268033311374519", "0b9a1c52-6f0e-4c1b-9d57-3f6f0e2a7c11", "jwt.a.b"] {
        assert_eq!(name(kept), kept);
    }
    let derived = "jwt.auth0_123.ibbuixvn53vsuxmillz4cm7wb3";
    assert_eq!(name("auth0|123"), derived);
    let long = ["a", "b"].map(|end| "x".repeat(70) + end);
    let others = ["auth0|123", "auth0:123", derived, "Ann", "ANN", "cli", "console", "anonymous", "é", "-"];
    let names: std::collections::BTreeSet<_> =
        others.into_iter().chain([&*long[0], &*long[1]]).map(name).collect();
    assert!(names.len() == 12 && names.iter().all(|name| names::is_derived(name)), "{names:?}");
}

#[test]
fn a_key_set_is_fetched_only_with_tls_or_on_loopback() {
    let open = |url| Callers::new().jwt_issuer(JwtIssuer::new("login", "mesh").keys_url(url));
    for url in ["https://login.example/keys?app=1", "http://localhost:1/keys", "http://[::1]:1"] {
        assert!(open(url).is_ok(), "{url}");
    }
    for url in
        ["http://login.example", "ftp://localhost", "https://a:secret@login.example", "https://a:99999"]
    {
        assert!(!open(url).unwrap_err().to_string().contains("secret"));
    }
    let error = Callers::new().jwt_issuer(JwtIssuer::new("login", "mesh")).unwrap_err();
    assert!(error.to_string().contains("cannot be discovered"), "{error}");
    let document = r#"{"issuer":"https://login.example","jwks_uri":"http://127.0.0.1:1/"}"#;
    assert!(fetch::key_set_url(document, "https://login.example", true).is_err());
}

#[test]
fn a_flood_of_one_rejection_hides_no_other() {
    let (log, now) = (RejectionLog::default(), Instant::now());
    assert_eq!((0..100).filter_map(|_| log.pass(&Rejection::Unknown, now)).count(), 1);
    assert_eq!(log.pass(&Rejection::Expired(1), now), Some(0));
    assert_eq!(log.pass(&Rejection::Unknown, now + Duration::from_secs(5)), Some(99));
}

#[tokio::test(start_paused = true)]
async fn a_token_that_leaves_its_file_is_withdrawn() {
    let (node, file) = (start_node().await, tempfile::NamedTempFile::new().unwrap());
    fs::write(&file, format!("ada {TOKEN}")).unwrap();
    let (node, callers) = (NodeRef::from(&node), Callers::new().token_file(file.path()).unwrap());
    // The second listener takes over when the first closes.
    let (first, _second) = (callers.follow(&node), callers.follow(&node));
    let ada = callers.authenticate(None, Some(TOKEN)).await.unwrap();
    sleep(Duration::from_secs(2)).await;
    drop(first);
    for (text, validity, bearer) in [
        ("# another\nbob fedcba9876543210\nada TOKEN", Ok(()), Some("client/ada")),
        ("half a line of", Ok(()), Some("client/ada")),
        ("", Ok(()), Some("client/ada")),
        ("bob TOKEN", Err(Lapsed::Withdrawn), Some("client/bob")),
    ] {
        fs::write(&file, text.replace("TOKEN", TOKEN)).unwrap();
        sleep(Duration::from_secs(2)).await;
        assert_eq!(ada.validity().check(&node, &ada.caller), validity, "{text}");
        assert_eq!(name(&callers, Some(TOKEN)).ok().as_deref(), bearer, "{text}");
    }
    fs::write(&file, "").unwrap();
    sleep(Duration::from_secs(7)).await;
    assert_eq!(name(&callers, Some(TOKEN)), Err(Unnamed::WrongToken));
}

#[tokio::test(start_paused = true)]
async fn the_first_token_of_a_new_key_succeeds_and_only_removed_keys_lapse() {
    let (node, file) = (start_node().await, tempfile::NamedTempFile::new().unwrap());
    fs::write(&file, key_set(&[1, 2])).unwrap();
    let callers = Callers::new().jwt_issuer(JwtIssuer::new("login", "mesh").keys_file(file.path())).unwrap();
    let (_following, node) = (callers.follow(&NodeRef::from(&node)), NodeRef::from(&node));
    let authenticate = async |seed| callers.authenticate(None, Some(&jwt(seed))).await;
    let earlier = [authenticate(1).await.unwrap(), authenticate(2).await.unwrap()];
    assert_eq!(authenticate(3).await.unwrap_err(), Unnamed::WrongToken);
    fs::write(&file, key_set(&[2, 3])).unwrap();
    assert_eq!(authenticate(3).await.unwrap().caller.name(), "ada");
    let checked = earlier.map(|named| named.validity().check(&node, &named.caller));
    assert_eq!(checked, [Err(Lapsed::Withdrawn), Ok(())]);

    for (keys, is_kept) in [(json!([jwk(2, &json!({"x": 7}))]), true), (json!([]), false)] {
        fs::write(&file, json!({"keys": keys}).to_string()).unwrap();
        sleep(Duration::from_secs(2)).await;
        assert_eq!(authenticate(2).await.is_ok(), is_kept, "{keys}");
    }
}

#[test]
fn the_stored_key_set_keeps_its_file_name_and_format() {
    let remote = fetch::Remote::new(Some("https://login.example/keys"), "login", None, None).unwrap();
    let stored = origin::Origin::Remote(Box::new(remote)).stored_copy(Path::new("front")).unwrap();
    assert_eq!(stored.path, Path::new("front/jwks-3c7e3e953c4d471bf3041e7066883d54.json"));
    let sample = r#"{"keys":[{"kty":"OKP","crv":"Ed25519","kid":"1","x":"iojj3XQJ8ZX9UtstPLpdcspnCb8dlBIb83SIAbQPb1w"}]}"#;
    assert!(name(&Callers::new().jwt(sample, "login", "mesh").unwrap(), Some(&jwt(1))).is_ok());
}
