//! Tests of key succession.

use rustls_pki_types::UnixTime;

use super::*;
use crate::{Authority, Credentials, IssueOptions, PrivateKey};

fn issue(authority: &Authority, name: &str) -> Credentials {
    authority.issue(name, Role::Node).unwrap().credentials().unwrap()
}

fn verify(verifier: &Credentials, chain: &[CertificateDer<'_>]) -> Result<PeerIdentity, CertificateRefused> {
    verifier.verify_peer(chain, UnixTime::now())
}

#[test]
fn a_node_keeps_its_id_through_keys_of_every_kind_and_its_chain_does_not_grow() {
    let authority = Authority::ephemeral("home").unwrap();
    let with_key = |algorithm| {
        let key = PrivateKey::from_pem(&rcgen::KeyPair::generate_for(algorithm).unwrap().serialize_pem());
        let options = IssueOptions { key: Some(key.unwrap()), ..IssueOptions::new("attic", Role::Node) };
        authority.issue_with(&options).unwrap().credentials().unwrap()
    };
    let algorithms = [&rcgen::PKCS_ED25519, &rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ECDSA_P384_SHA384];
    for first in algorithms.map(with_key) {
        let mut current = first.clone();
        for newer in algorithms.map(with_key) {
            current = current.followed_by(&newer).unwrap();
            let peer = verify(&issue(&authority, "cellar"), current.certificate_chain()).unwrap();
            assert_eq!((peer.id(), current.id(), peer.key_id()), (first.id(), first.id(), newer.id()));
            assert!(peer.verify_signature(b"hello", &current.sign(b"hello")));
            assert!(current.certificate_chain()[1].len() <= 880, "gossip records have limited space for it");
            assert!(current.certificate_chain().len() == 2 && current.has_same_certificates(&newer));
        }
        assert_eq!(current.followed_by(&first).unwrap().certificate_chain(), first.certificate_chain());
    }
}

#[test]
fn a_succession_certificate_works_only_for_the_key_that_it_names() {
    let authority = Authority::ephemeral("home").unwrap();
    let [first, second, other] = ["attic", "attic", "hall"].map(|name| issue(&authority, name));
    let succession = first.followed_by(&second).unwrap().certificate_chain()[1].clone();
    let copied = [other.certificate_chain()[0].clone(), succession];
    assert_eq!(verify(&first, &copied), Err(CertificateRefused::Succession));
    assert!(matches!(first.followed_by(&other), Err(IdentityError::OtherName { .. })));
}

#[test]
fn a_succession_needs_the_signatures_of_both_keys() {
    let authority = Authority::ephemeral("home").unwrap();
    let [victim, member] = ["attic", "hall"].map(|name| issue(&authority, name));
    // The victim's public key, with the only private key that the member has.
    let forged = CertifiedKey::new(victim.certificate_chain().to_vec(), Arc::clone(&member.certified().key));
    let claimed =
        [member.certificate_chain()[0].clone(), certify(&forged, member.certified(), "hall").unwrap()];
    let assigned =
        [victim.certificate_chain()[0].clone(), certify(member.certified(), &forged, "attic").unwrap()];
    for chain in [claimed, assigned] {
        assert_eq!(verify(&victim, &chain), Err(CertificateRefused::Succession));
    }
}

#[test]
fn a_signature_is_invalid_without_the_succession_certificate() {
    let authority = Authority::ephemeral("home").unwrap();
    let current = issue(&authority, "attic").followed_by(&issue(&authority, "attic")).unwrap();
    let stripped = verify(&current, &current.certificate_chain()[..1]).unwrap();
    assert!(!stripped.verify_signature(b"hello", &current.sign(b"hello")));
}

#[test]
fn one_certificate_yields_a_limited_number_of_ids() {
    let authority = Authority::ephemeral("home").unwrap();
    let (member, mut verifier) = (issue(&authority, "hall"), issue(&authority, "cellar"));
    for number in 0..=IDS_PER_KEY_MAX {
        let invented = PrivateKey::generate().unwrap().self_signed().unwrap();
        let chain =
            [member.certificate_chain()[0].clone(), certify(&invented, member.certified(), "hall").unwrap()];
        assert_eq!(verify(&verifier, &chain).is_ok(), number < IDS_PER_KEY_MAX);
        verifier = verifier.followed_by(&issue(&authority, "cellar")).unwrap();
    }
}

#[test]
fn a_later_key_keeps_the_id_neither_under_another_name_nor_beyond_its_certificate() {
    let authority = Authority::ephemeral("home").unwrap();
    let (first, key) = (issue(&authority, "attic"), rcgen::KeyPair::generate().unwrap().serialize_pem());
    let certified = |name, hours| {
        let not_after = first.expires_at() + std::time::Duration::from_hours(hours);
        let key = Some(PrivateKey::from_pem(&key).unwrap());
        let options = IssueOptions { key, not_after, ..IssueOptions::new(name, Role::Node) };
        authority.issue_with(&options).unwrap().credentials().unwrap()
    };
    let current = first.followed_by(&certified("attic", 0)).unwrap();
    for thief in [certified("hall", 0), certified("attic", 1)] {
        let chain = [thief.certificate_chain()[0].clone(), current.certificate_chain()[1].clone()];
        assert_eq!(verify(&first, &chain), Err(CertificateRefused::Succession));
    }
    let renewed = current.followed_by(&certified("attic", 1)).unwrap();
    assert_eq!(verify(&first, renewed.certificate_chain()).unwrap().id(), first.id());
}

#[test]
fn the_succession_certificate_of_an_earlier_version_is_accepted() {
    let authority = Authority::ephemeral("home").unwrap();
    let [first, next] = ["attic"; 2].map(|name| issue(&authority, name));
    let current = certify(first.certified(), next.certified(), "attic").unwrap();
    let mut params = CertificateParams::default();
    params.distinguished_name = CertificateFields::of(&current).unwrap().subject().unwrap();
    assert!(params.distinguished_name.remove(DnType::CustomDnType(PSEUDONYM.to_vec())));
    let earlier = params.self_signed(&Signer::new(first.certified()).unwrap()).unwrap().der().clone();
    assert_eq!(verify(&first, &[next.certificate_chain()[0].clone(), earlier]).unwrap().id(), first.id());
}
