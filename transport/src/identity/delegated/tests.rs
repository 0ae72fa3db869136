//! Tests of the renewal and expiry of intermediate CAs.

use std::time::Duration;

use super::*;
use crate::{Credentials, Identity, IssueOptions, Issuer};

const DAY: Duration = Duration::from_hours(24);

/// Returns the root CA of the mesh `home`, and an intermediate CA for the host `attic`, created `days` days
/// ago.
fn delegated(dir: &Path, days: u32) -> (Authority, Authority) {
    let root = Authority::init(&dir.join("root"), "home").unwrap();
    let attic = root.delegate_at("attic", &dir.join("attic/authority"), SystemTime::now() - DAY * days);
    (root, attic.unwrap())
}

#[test]
fn the_root_extends_its_own_intermediate_for_the_same_host_and_key() {
    let dir = tempfile::tempdir().unwrap();
    let (root, attic) = delegated(dir.path(), 200);
    let now = SystemTime::now();
    assert!(root.due_for_extension(now).is_none() && attic.due_for_extension(now - 30 * DAY).is_none());
    let current_pem = attic.due_for_extension(now).unwrap().to_owned();
    let other = Authority::init(&dir.path().join("other"), "home").unwrap();
    assert!(matches!(other.extend(&current_pem, "attic", now), Err(IdentityError::Certificate(_))));
    assert!(matches!(root.extend(&current_pem, "loft", now), Err(IdentityError::Certificate(_))));
    let member = root.issue("attic", Role::Node).unwrap();
    assert!(root.extend(member.certificate_pem(), "attic", now).is_err(), "a member is not a CA");
    assert!(matches!(attic.extend(&current_pem, "attic", now), Err(IdentityError::Certificate(_))));

    let issuer = Issuer::open(&dir.path().join("attic/authority")).unwrap();
    let (before, extended) =
        (attic.issue("loft", Role::Node).unwrap(), root.extend(&current_pem, "attic", now));
    attic.take_extension(&extended.unwrap()).unwrap();
    let reloaded = issuer.authority().current();
    assert!(reloaded.intermediate_expires_at().unwrap() > now + 364 * DAY);
    assert_eq!(reloaded.signer(), attic.signer());
    assert!(issuer.renews(&before.credentials().unwrap().peer_identity(), now));
    reloaded.issue("loft", Role::Node).unwrap().credentials().unwrap();

    root.revoke("attic", Role::Node).unwrap();
    assert!(matches!(root.extend(&current_pem, "attic", now), Err(IdentityError::Revoked { .. })));
}

#[test]
fn an_intermediate_that_is_not_valid_yet_does_not_replace_a_record() {
    let dir = tempfile::tempdir().unwrap();
    let root = Authority::init(&dir.path().join("root"), "home").unwrap();
    let attic = root.delegate_at("attic", &dir.path().join("attic"), SystemTime::now() + DAY).unwrap();
    let loft = root.issue("loft", Role::Node).unwrap().credentials().unwrap().peer_identity();
    let renewed = Issuer::open(&dir.path().join("attic")).unwrap().renew(&loft);
    assert!(renewed.is_err_and(|error| error.to_string().contains("is not valid yet")));
    assert!(attic.recorded_chain(loft.certificate()).unwrap().is_none());
}

#[test]
fn a_host_with_an_expired_ca_uses_certificates_renewed_by_the_mesh() {
    let dir = tempfile::tempdir().unwrap();
    let (root, attic) = delegated(dir.path(), 366);
    let home = dir.path().join("attic");
    let message = Identity::open(&home).unwrap().credentials("attic").unwrap_err().to_string();
    assert!(message.contains("has expired") && message.contains("qmesh ca delegate attic"), "{message}");
    assert!(matches!(attic.issue("loft", Role::Node), Err(IdentityError::AuthorityEnded { .. })));
    let invited = Issuer::open(&home.join("authority")).unwrap().invite("loft", Role::Node, Vec::new());
    assert!(matches!(invited, Err(IdentityError::AuthorityEnded { .. })));

    // The host accepts a certificate issued by the mesh, just as it accepts a certificate from its own CA.
    let key = std::fs::read_to_string(home.join("nodes/attic/key.pem")).unwrap();
    let options = IssueOptions {
        key: Some(crate::PrivateKey::from_pem(&key).unwrap()),
        ..IssueOptions::new("attic", Role::Node)
    };
    let from_mesh = root.issue_with(&options).unwrap();
    std::fs::write(home.join("nodes/attic/certificate.pem"), from_mesh.certificate_pem()).unwrap();
    let identity = Identity::open(&home).unwrap();
    let credentials: Credentials = identity.credentials("attic").unwrap();
    assert_eq!(credentials.certificate_chain(), from_mesh.credentials().unwrap().certificate_chain());
    assert!(identity.is_renewed_by_mesh("attic"));
    let newer =
        root.issue_with(&IssueOptions { not_after: SystemTime::now() + 99 * DAY, ..options }).unwrap();
    identity.replace_certificate("attic", newer.certificate_pem()).unwrap();
    assert!(identity.credentials("attic").unwrap().expires_at() > credentials.expires_at());
}

#[test]
fn the_mesh_renews_certificates_once_the_intermediate_ca_nears_expiry() {
    let dir = tempfile::tempdir().unwrap();
    let _authorities = delegated(dir.path(), 355);
    let identity = Identity::open(dir.path().join("attic")).unwrap();
    let first = identity.credentials("attic").unwrap();
    assert!(first.expires_at() < SystemTime::now() + 11 * DAY);
    assert!(identity.is_renewed_by_mesh("attic"));

    let dir = tempfile::tempdir().unwrap();
    let _authorities = delegated(dir.path(), 1);
    let identity = Identity::open(dir.path().join("attic")).unwrap();
    identity.credentials("attic").unwrap();
    assert!(!identity.is_renewed_by_mesh("attic"), "the host's own CA renews the certificate");
}
