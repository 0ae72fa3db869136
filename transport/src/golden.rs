//! Checks this crate's constants and encodings against the golden vectors.

use std::time::Duration;

use data_encoding::BASE64URL_NOPAD;
use qmesh_test_support::golden;
use rustls_pki_types::UnixTime;

use crate::{
    Authority, CertificateRefused, CloseCode, Credentials, Invitation, NodeId, ResetCode, RevocationList,
    Role,
    handshake::{Refusal, describe_alert},
    identity::{JoinAnswer, revocation::OwnerKey},
};

/// The DER `SubjectPublicKeyInfo` of an Ed25519 key: twelve fixed bytes, then the key (here the bytes 0 to
/// 31).
fn public_key() -> Vec<u8> {
    let head = golden::bytes_of("302a300506032b6570032100");
    head.into_iter().chain(0..32).collect()
}

/// An invitation of the vectors.
fn invitation(vector: &str) -> Invitation {
    let bytes = golden::vector("transport", vector);
    format!("qmesh_{}", BASE64URL_NOPAD.encode(&bytes)).parse().unwrap()
}

fn credentials() -> Credentials {
    Credentials::from_pem(golden::CERTIFICATE, golden::KEY, golden::AUTHORITY).unwrap()
}

/// One refusal of each kind, in the order of the table in the protocol document.
fn refusals() -> Vec<Refusal> {
    let id = NodeId::from_bytes([0; 16]);
    let time = UnixTime::since_unix_epoch(Duration::ZERO);
    let other_mesh = CertificateRefused::OtherMesh { theirs: String::new(), ours: String::new() };
    vec![
        Refusal::Unexpected { expected: id, found: id },
        CertificateRefused::NotANode.into(),
        CertificateRefused::Purpose.into(),
        CertificateRefused::Expired { not_after: time, now: time }.into(),
        CertificateRefused::NotYetValid { not_before: time, now: time }.into(),
        CertificateRefused::Malformed.into(),
        CertificateRefused::Anonymous.into(),
        CertificateRefused::UnknownAuthority.into(),
        other_mesh.into(),
        CertificateRefused::Revoked.into(),
    ]
}

/// The revocation list used in the vectors.
fn revocations() -> RevocationList {
    let authority = Authority::open(golden::REVOKING_AUTHORITY.as_ref()).unwrap();
    let owner = |role, name: &str, number| (OwnerKey { role, name: name.to_owned() }, number);
    let revoked =
        [owner(Role::Node, "lobby", 1_800_000_000_000), owner(Role::Client, "ops", 1_790_000_000_000)];
    authority.sign_revocations(1_800_000_000_000, revoked.into(), false).unwrap()
}

#[test]
fn encodings_match_the_golden_vectors() {
    let close = [
        CloseCode::DROPPED,
        CloseCode::SHUTDOWN,
        CloseCode::REPLACED,
        CloseCode::PROTOCOL,
        CloseCode::LIMIT,
        CloseCode::UNEXPECTED_PEER,
        CloseCode::REVOKED,
        CloseCode::UNTRUSTED,
    ];
    let reset = [
        ResetCode::DROPPED,
        ResetCode::PROTOCOL,
        ResetCode::REFUSED,
        ResetCode::CANCELLED,
        ResetCode::DRAINED,
        ResetCode::CROWDED,
    ];
    let byte = |code: u32| u8::try_from(code).unwrap();
    let alerts = refusals().iter().map(|refusal| refusal.alert().into()).collect();
    let token =
        |vector| BASE64URL_NOPAD.decode(&invitation(vector).token().as_bytes()["qmesh_".len()..]).unwrap();
    let program = invitation("invitation_with_programs").parts().last().unwrap();
    golden::compare(
        "transport",
        [
            ("public_key", public_key()),
            ("node_id", NodeId::of_public_key(&public_key()).as_bytes().to_vec()),
            ("node_id_text", NodeId::of_public_key(&public_key()).to_string().into_bytes()),
            ("signature", credentials().sign(b"hello")),
            ("close_codes", close.map(|code| byte(code.0)).to_vec()),
            ("reset_codes", reset.map(|code| byte(code.0)).to_vec()),
            ("alerts", alerts),
            ("invitation", token("invitation")),
            ("join_request", invitation("invitation").request(&public_key()).encode()),
            ("join_refused", JoinAnswer::Refused("no".to_owned()).encode()),
            ("invitation_with_programs", token("invitation_with_programs")),
            ("join_request_of_program", program.request(&public_key()).encode()),
            ("revocations", revocations().text().into()),
        ],
    );
}

#[test]
fn the_golden_vectors_decode() {
    let text = String::from_utf8(golden::vector("transport", "node_id_text")).unwrap();
    assert_eq!(text.parse::<NodeId>().unwrap().as_bytes()[..], golden::vector("transport", "node_id"));
    let invited = invitation("invitation");
    assert_eq!((invited.name(), invited.mesh()), ("attic", "home"));
    assert_eq!(invited.addresses(), ["quic://10.0.0.5:4433".parse().unwrap()]);
    assert_eq!(invitation("invitation_with_programs").programs(), ["web", "web.2"]);
    let list = String::from_utf8(golden::vector("transport", "revocations")).unwrap();
    let authority = Authority::open(golden::REVOKING_AUTHORITY.as_ref()).unwrap();
    assert_eq!(authority.read_revocations(&list).unwrap(), revocations());
    let signature = golden::vector("transport", "signature");
    assert!(credentials().peer_identity().verify_signature(b"hello", &signature));
    for alert in golden::vector("transport", "alerts") {
        let description = describe_alert(alert.into());
        assert!(!description.contains("TLS alert"), "alert {alert} has no description: {description}");
    }
}
