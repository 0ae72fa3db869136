//! Tests of certificate verification and identity files.

use std::time::{Duration, SystemTime};

use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, KeyPair, KeyUsagePurpose, SanType};
use rustls_pki_types::{CertificateDer, UnixTime, pem::PemObject as _};

use super::*;

const HOUR: Duration = Duration::from_secs(60 * 60);

fn authority() -> Authority {
    Authority::ephemeral("dev").unwrap()
}

/// Credentials that are valid from `from` hours to `to` hours after now.
fn credentials_from_to(authority: &Authority, from: i32, to: i32) -> Credentials {
    let now = SystemTime::now();
    let at = |hours: i32| {
        if hours < 0 { now - HOUR * hours.unsigned_abs() } else { now + HOUR * hours.unsigned_abs() }
    };
    let options =
        IssueOptions { not_before: at(from), not_after: at(to), ..IssueOptions::new("lobby", Role::Node) };
    authority.issue_with(&options).unwrap().credentials().unwrap()
}

fn verify(verifier: &Credentials, other: &Credentials) -> Result<PeerIdentity, CertificateRefused> {
    verifier.verify_peer(other.certificate_chain(), UnixTime::now())
}

#[test]
fn members_of_a_mesh_trust_each_other() {
    let identity = Identity::issued_by(&authority());
    let (a, b) = (identity.credentials("a").unwrap(), identity.credentials("b").unwrap());
    let peer = verify(&a, &b).unwrap();
    assert_eq!((peer.name(), peer.mesh(), peer.role(), peer.id()), ("b", "dev", Role::Node, b.id()));
    assert_eq!(peer, b.peer_identity());
    assert_eq!(verify(&b, &identity.client_credentials("cli").unwrap()).unwrap().role(), Role::Client);
}

#[test]
fn a_node_id_depends_only_on_the_key() {
    let authority = authority();
    let first = authority.issue("a", Role::Node).unwrap();
    let again = IssueOptions { key: Some(first.key().clone()), ..IssueOptions::new("b", Role::Node) };
    let second = authority.issue_with(&again).unwrap().credentials().unwrap();
    assert_eq!(first.credentials().unwrap().id(), second.id());
    assert_eq!(first.key().id(), second.id());
}

#[test]
fn untrusted_peers_are_rejected_with_the_reason() {
    let ours = authority();
    let verifier = credentials_from_to(&ours, -1, 1);
    let rejection_of = |other: &Credentials| verify(&verifier, other).unwrap_err();

    let other_mesh = credentials_from_to(&Authority::ephemeral("prod").unwrap(), -1, 1);
    assert_eq!(rejection_of(&other_mesh).to_string(), "it belongs to mesh `prod`, we belong to `dev`");
    assert_eq!(rejection_of(&credentials_from_to(&authority(), -1, 1)), CertificateRefused::UnknownAuthority);
    assert!(
        rejection_of(&credentials_from_to(&ours, -2, -1))
            .to_string()
            .starts_with("its certificate expired at 20")
    );
    assert!(rejection_of(&credentials_from_to(&ours, 1, 2)).to_string().contains("check both clocks"));
    assert_eq!(verifier.verify_peer(&[], UnixTime::now()), Err(CertificateRefused::Missing));
    let junk = [CertificateDer::from(vec![1, 2, 3])];
    assert_eq!(verifier.verify_peer(&junk, UnixTime::now()), Err(CertificateRefused::Malformed));
}

#[test]
fn clock_skew_is_reported_with_its_size() {
    let ours = authority();
    let theirs = ours.issue("a", Role::Node).unwrap().credentials().unwrap();
    let verifier = ours.issue("b", Role::Node).unwrap().credentials().unwrap();
    for (behind_mins, skew) in
        [(10, "10 minutes"), (119, "119 minutes"), (300, "5 hours"), (60 * 72, "3 days")]
    {
        let now = SystemTime::now() - Duration::from_mins(behind_mins);
        let now = UnixTime::since_unix_epoch(now.duration_since(SystemTime::UNIX_EPOCH).unwrap());
        let refused = verifier.verify_peer(theirs.certificate_chain(), now).unwrap_err().to_string();
        assert!(
            refused.ends_with(&format!("check both clocks, which differ by about {skew} or more")),
            "{refused}"
        );
    }
}

#[test]
fn a_ca_certificate_is_not_a_member_certificate() {
    let ours = authority();
    let chain = [CertificateDer::from_pem_slice(ours.certificate_pem().as_bytes()).unwrap()];
    let verifier = credentials_from_to(&ours, -1, 1);
    assert_eq!(verifier.verify_peer(&chain, UnixTime::now()), Err(CertificateRefused::Anonymous));
}

#[test]
fn a_signature_is_bound_to_its_signer_and_message() {
    let identity = Identity::issued_by(&authority());
    let (a, b) = (identity.credentials("a").unwrap(), identity.credentials("b").unwrap());
    let signature = a.sign(b"record");
    assert!(a.peer_identity().verify_signature(b"record", &signature));
    assert!(!a.peer_identity().verify_signature(b"recorD", &signature));
    assert!(!b.peer_identity().verify_signature(b"record", &signature));
    assert!(!a.peer_identity().verify_signature(b"record", b""));
}

#[test]
fn p256_keys_sign_and_are_trusted_too() {
    let key = PrivateKey::from_pem(&KeyPair::generate().unwrap().serialize_pem()).unwrap();
    let authority = authority();
    let options = IssueOptions { key: Some(key), ..IssueOptions::new("p256", Role::Node) };
    let credentials = authority.issue_with(&options).unwrap().credentials().unwrap();
    let peer = verify(&credentials_from_to(&authority, -1, 1), &credentials).unwrap();
    assert_eq!(peer.id(), options.key.unwrap().id());
    assert!(peer.verify_signature(b"x", &credentials.sign(b"x")));
}

#[test]
fn a_development_node_keeps_its_id_and_renews_its_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let identity = Identity::dev(dir.path()).unwrap();
    let first = identity.credentials("lobby").unwrap();
    assert_eq!(
        Identity::dev(dir.path()).unwrap().credentials("lobby").unwrap().certificate_chain(),
        first.certificate_chain()
    );

    let authority = Authority::open(&dir.path().join("authority")).unwrap();
    let home = dir.path().join("nodes/lobby");
    let key = PrivateKey::from_pem(&std::fs::read_to_string(home.join("key.pem")).unwrap()).unwrap();
    let now = SystemTime::now();
    let old = IssueOptions {
        key: Some(key),
        not_before: now - 3 * HOUR,
        not_after: now + 2 * HOUR,
        ..IssueOptions::new("lobby", Role::Node)
    };
    std::fs::write(home.join("certificate.pem"), authority.issue_with(&old).unwrap().certificate_pem())
        .unwrap();
    let renewed = identity.credentials("lobby").unwrap();
    assert_eq!(renewed.id(), first.id());
    assert!(renewed.expires_at() > now + CERTIFICATE_LIFETIME - HOUR);
}

#[test]
fn a_valid_certificate_supersedes_one_from_before_a_backward_step_of_the_clock() {
    let authority = Authority::ephemeral("test").unwrap();
    let issue = |ahead| {
        let mut options = IssueOptions::new("lobby", Role::Node);
        options.not_before += ahead;
        options.not_after += ahead;
        authority.issue_with(&options).unwrap().credentials().unwrap()
    };
    let valid = issue(Duration::ZERO);
    let postdated = issue(24 * HOUR);
    assert!(valid.supersedes(&postdated) && !postdated.supersedes(&valid));

    let chain = [postdated.certificate_chain()[0].to_vec()];
    let verdict = valid.verify_returning(&chain, SystemTime::now());
    assert!(
        matches!(verdict, Err(CertificateRefused::NotYetValid { .. })),
        "postdated on purpose: {verdict:?}"
    );
}

#[test]
fn replaced_pem_files_are_reloaded() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::ephemeral("home").unwrap();
    let issued = authority.issue("attic", Role::Node).unwrap();
    let [certificate, key, trusted] = issued.write(dir.path()).unwrap();
    let identity = Identity::pem_files(&certificate, &key, &trusted).unwrap();
    let first = identity.credentials("attic").unwrap();
    let same_key = PrivateKey::from_pem(&std::fs::read_to_string(&key).unwrap()).unwrap();
    let longer = IssueOptions {
        key: Some(same_key),
        not_after: SystemTime::now() + 2 * CERTIFICATE_LIFETIME,
        ..IssueOptions::new("attic", Role::Node)
    };
    std::fs::write(&certificate, authority.issue_with(&longer).unwrap().certificate_pem()).unwrap();
    let second = identity.credentials("attic").unwrap();
    assert_eq!(second.id(), first.id());
    assert!(second.expires_at() > first.expires_at() + HOUR);
    // A half-written file causes a temporary error, and the identity stays usable.
    std::fs::write(&certificate, "half a fi").unwrap();
    identity.credentials("attic").unwrap_err();
    assert_eq!(identity.mesh(), "home");
}

#[test]
fn a_certificate_that_outlives_its_intermediate_expires_with_it() {
    let now = time::OffsetDateTime::from(SystemTime::now()).replace_nanosecond(0).unwrap();
    let params = |name: &str, from: i64, to: i64, is_ca| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        params.subject_alt_names =
            vec![SanType::URI(format!("spiffe://dev/node/{name}").try_into().unwrap())];
        (params.not_before, params.not_after) =
            (now + time::Duration::hours(from), now + time::Duration::hours(to));
        params.is_ca = is_ca;
        params
    };
    let ca = || rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let [root_key, middle_key, key] = [(); 3].map(|()| KeyPair::generate().unwrap());
    let root = rcgen::CertifiedIssuer::self_signed(params("root", -9, 99, ca()), root_key).unwrap();
    let middle = rcgen::CertifiedIssuer::signed_by(params("middle", -9, 2, ca()), middle_key, &root).unwrap();
    let beginning_in = |hours| {
        let leaf = params("lobby", hours, 9, rcgen::IsCa::NoCa).signed_by(&key, &middle).unwrap();
        Credentials::from_pem(&(leaf.pem() + &middle.pem()), &key.serialize_pem(), &root.pem())
    };
    let (own, end) = (beginning_in(-1).unwrap(), SystemTime::from(now) + 2 * HOUR);
    let peer = verify(&own, &own).unwrap();
    assert!(own.outlives_issuer() && own.expires_at() == end && peer.valid_until() == Some(end));
    own.check_peer(&peer, end).unwrap();
    assert!(matches!(own.check_peer(&peer, end + HOUR), Err(CertificateRefused::Expired { .. })));
    let never_valid = beginning_in(3).unwrap_err();
    assert!(matches!(never_valid, IdentityError::Certificate(CertificateRefused::Expired { .. })));
}

#[test]
fn an_issued_certificate_states_that_it_is_no_ca() {
    // The extension 2.5.29.19, marked as critical, with an empty sequence: `cA` has its default, false.
    const BASIC_CONSTRAINTS: &[u8] = &[6, 3, 0x55, 0x1d, 0x13, 1, 1, 0xff, 4, 2, 0x30, 0];
    let certificate = credentials_from_to(&authority(), -1, 1).certificate_chain()[0].clone();
    assert!(certificate.windows(BASIC_CONSTRAINTS.len()).any(|bytes| bytes == BASIC_CONSTRAINTS));
}

#[test]
fn meshes_with_the_same_name_are_distinguished_by_their_authorities() {
    let [one, other] = [(); 2].map(|()| Authority::ephemeral("dev").unwrap());
    // A realm is a string that combines the mesh's name with the id of its CA's key.
    let realms =
        |authority: &Authority| authority.issue("lobby", Role::Node).unwrap().credentials().unwrap().realms();
    assert_eq!(realms(&one), realms(&one));
    assert_ne!(realms(&one), realms(&other));
}

#[test]
fn concurrent_first_starts_agree_on_one_authority() {
    let dir = tempfile::tempdir().unwrap();
    let starts: Vec<_> = (0..8)
        .map(|n| {
            let dir = dir.path().to_owned();
            std::thread::spawn(move || Identity::dev(dir).unwrap().credentials(&format!("n{n}")).unwrap())
        })
        .collect();
    let credentials: Vec<_> = starts.into_iter().map(|start| start.join().unwrap()).collect();
    for other in &credentials {
        verify(&credentials[0], other).unwrap();
    }
}

#[cfg(unix)]
#[test]
fn secrets_are_readable_only_by_their_owner() {
    use std::os::unix::fs::PermissionsExt;
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    Identity::dev(&data).unwrap().credentials("lobby").unwrap();
    let mode = |path: &str| std::fs::metadata(data.join(path)).unwrap().permissions().mode() & 0o777;
    for (path, expected) in [
        ("authority", 0o700),
        ("authority/authority.key.pem", 0o600),
        ("nodes/lobby", 0o700),
        ("nodes/lobby/key.pem", 0o600),
    ] {
        assert_eq!(mode(path), expected, "{path}");
    }
}

#[test]
fn no_debug_output_shows_a_key() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::open_or_init(dir.path(), "dev").unwrap();
    let issued = authority.issue("lobby", Role::Node).unwrap();
    let debug_output = format!("{authority:?} {issued:?} {:?}", issued.credentials().unwrap());
    let authority_key = std::fs::read_to_string(dir.path().join("authority.key.pem")).unwrap();
    for pem in [issued.key().to_pem(), authority_key] {
        for line in pem.lines() {
            assert!(!debug_output.contains(line), "{line}");
        }
    }
}

#[test]
fn an_authority_is_never_overwritten_or_opened_for_another_mesh() {
    let dir = tempfile::tempdir().unwrap();
    assert!(matches!(Authority::open(dir.path()), Err(IdentityError::NoAuthority(_))));
    Authority::init(dir.path(), "one").unwrap();
    assert!(matches!(Authority::init(dir.path(), "one"), Err(IdentityError::AuthorityExists(_))));
    assert!(matches!(Authority::open_or_init(dir.path(), "two"), Err(IdentityError::OtherMesh { .. })));
    assert_eq!(Authority::open(dir.path()).unwrap().mesh(), "one");
}

#[test]
fn issued_files_load_as_an_identity_and_their_key_is_not_overwritten() {
    let dir = tempfile::tempdir().unwrap();
    let authority = authority();
    let issued = authority.issue("lobby", Role::Node).unwrap();
    let [certificate, key, ca] = issued.write(dir.path()).unwrap();
    let identity = Identity::pem_files(&certificate, &key, &ca).unwrap();
    assert_eq!(identity.credentials("lobby").unwrap().id(), issued.key().id());
    assert!(issued.write(dir.path()).is_ok());
    let another = authority.issue("lobby", Role::Node).unwrap();
    assert!(matches!(another.write(dir.path()), Err(IdentityError::KeyExists(_))));
}

/// Programs match on the error kind, so it must not depend on whether the input came from a file.
#[test]
fn mismatched_files_have_distinct_error_kinds() {
    let (dir, other_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let [certificate, key, ca] = authority().issue("a", Role::Node).unwrap().write(dir.path()).unwrap();
    let [_, other_key, other_ca] =
        authority().issue("a", Role::Node).unwrap().write(other_dir.path()).unwrap();
    let rejection_of = |certificate, key, ca| Identity::pem_files(certificate, key, ca).unwrap_err();
    assert!(matches!(rejection_of(&certificate, &other_key, &ca), IdentityError::KeyMismatch));
    assert!(matches!(rejection_of(&key, &key, &ca), IdentityError::Pem("certificate")));
    assert!(matches!(rejection_of(&certificate, &ca, &ca), IdentityError::Pem("private key")));
    assert!(matches!(rejection_of(&certificate, &key, &key), IdentityError::Pem("authority's certificate")));
    let externally_issued = rejection_of(&certificate, &key, &other_ca);
    assert!(matches!(externally_issued, IdentityError::Certificate(CertificateRefused::UnknownAuthority)));

    let home = dir.path().join("authority");
    Authority::init(&home, "dev").unwrap();
    std::fs::write(home.join("authority.key.pem"), "").unwrap();
    assert!(matches!(Authority::open(&home).unwrap_err(), IdentityError::Pem("authority's key")));
    std::fs::write(home.join("authority.pem"), "").unwrap();
    assert!(matches!(Authority::open(&home).unwrap_err(), IdentityError::Pem("authority's certificate")));
}

#[test]
fn a_pem_identity_has_credentials_only_for_its_own_name_and_role() {
    let issued = authority().issue("lobby", Role::Node).unwrap();
    let identity =
        Identity::pem(issued.certificate_pem(), &issued.key().to_pem(), issued.authority_pem()).unwrap();
    let error = identity.credentials("kitchen").unwrap_err().to_string();
    assert_eq!(error, "the certificate belongs to node `lobby`, not to node `kitchen`");
    assert!(matches!(identity.client_credentials("lobby"), Err(IdentityError::OtherName { .. })));
}

#[test]
fn mismatched_pem_inputs_are_rejected() {
    let (ours, other) = (authority(), authority());
    let (a, b) = (ours.issue("a", Role::Node).unwrap(), ours.issue("b", Role::Node).unwrap());
    let load_error =
        |certificate: &str, key: &str, ca: &str| Credentials::from_pem(certificate, key, ca).unwrap_err();
    let key = a.key().to_pem();
    assert!(matches!(
        load_error(a.certificate_pem(), &b.key().to_pem(), a.authority_pem()),
        IdentityError::KeyMismatch
    ));
    assert!(matches!(
        load_error(a.certificate_pem(), &key, other.certificate_pem()),
        IdentityError::Certificate(_)
    ));
    assert!(matches!(load_error("", &key, a.authority_pem()), IdentityError::Pem("certificate")));
    assert!(matches!(
        load_error(a.certificate_pem(), "", a.authority_pem()),
        IdentityError::Pem("private key")
    ));
    assert!(matches!(load_error(a.certificate_pem(), &key, ""), IdentityError::Pem(_)));
}

/// Issues a certificate for `a` with different key usages from ours, as another tool might.
fn externally_issued(
    extended: &[ExtendedKeyUsagePurpose],
    usages: &[KeyUsagePurpose],
) -> Result<Credentials, IdentityError> {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::init(dir.path(), "dev").unwrap();
    let issuer = authority.issuer();
    let mut params = CertificateParams::default();
    params.subject_alt_names = vec![SanType::URI("spiffe://dev/client/a".try_into().unwrap())];
    params.extended_key_usages = extended.to_vec();
    params.key_usages = usages.to_vec();
    let own = KeyPair::generate().unwrap();
    let certificate = params.signed_by(&own, issuer).unwrap();
    Credentials::from_pem(&certificate.pem(), &own.serialize_pem(), authority.certificate_pem())
}

#[test]
fn a_certificate_that_can_sign_others_is_not_a_member_certificate() {
    use ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
    use KeyUsagePurpose::{CrlSign, DigitalSignature, KeyCertSign};
    let both = [ClientAuth, ServerAuth];
    // Existing clients may have certificates that allow only `ClientAuth`.
    for (extended, usages) in [
        (&both[..], &[DigitalSignature][..]),
        (&[ClientAuth][..], &[DigitalSignature][..]),
        (&[][..], &[][..]),
    ] {
        externally_issued(extended, usages).unwrap();
    }
    for usage in [KeyCertSign, CrlSign] {
        let refused = externally_issued(&both, &[DigitalSignature, usage]);
        assert!(
            matches!(refused, Err(IdentityError::Certificate(CertificateRefused::Purpose))),
            "{refused:?}"
        );
    }
}

#[test]
fn certificates_follow_x509_and_spiffe() {
    let mesh = "m".repeat(NAME_CHARS_MAX);
    let authority = Authority::ephemeral(&mesh).unwrap();
    let issued = authority.issue("cli", Role::Client).unwrap();
    assert_eq!(issued.credentials().unwrap().mesh(), mesh);
    for pem in [authority.certificate_pem(), issued.certificate_pem()] {
        let der = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        let (_, parsed) = x509_parser::parse_x509_certificate(&der).unwrap();
        for name in [parsed.subject(), parsed.issuer()] {
            let common = name.iter_common_name().next().unwrap().as_str().unwrap();
            assert!(common.len() <= 64, "{common}");
        }
        if let Some(usage) = parsed.extended_key_usage().unwrap() {
            assert!(usage.value.client_auth && usage.value.server_auth);
        }
    }
}

#[test]
fn a_key_file_with_bom_and_crlf_is_recognized() {
    let (dir, authority) = (tempfile::tempdir().unwrap(), authority());
    let issued = authority.issue("lobby", Role::Node).unwrap();
    let [_, key, _] = issued.write(dir.path()).unwrap();
    std::fs::write(&key, format!("\u{feff}{}", issued.key().to_pem().replace('\n', "\r\n"))).unwrap();
    issued.write(dir.path()).unwrap();
}

#[cfg(unix)]
#[test]
fn clients_need_only_read_access_to_a_data_directory() {
    use std::os::unix::fs::PermissionsExt;
    let dir = tempfile::tempdir().unwrap();
    Identity::dev(dir.path()).unwrap();
    let home = dir.path().join("authority");
    std::fs::remove_file(home.join("lock")).unwrap();
    let allow = |mode| std::fs::set_permissions(&home, PermissionsExt::from_mode(mode)).unwrap();
    allow(0o500);
    let credentials = Identity::dev(dir.path()).and_then(|identity| identity.client_credentials("cli"));
    allow(0o700);
    credentials.unwrap();
    // The root user could write despite the mode, so check that nothing was written.
    assert!(!home.join("lock").exists());
}

#[test]
fn a_failed_certificate_write_leaves_no_key_file() {
    let (dir, authority) = (tempfile::tempdir().unwrap(), authority());
    let blocked = dir.path().join("lobby.pem");
    std::fs::create_dir(&blocked).unwrap();
    authority.issue("lobby", Role::Node).unwrap().write(dir.path()).unwrap_err();
    std::fs::remove_dir(&blocked).unwrap();
    authority.issue("lobby", Role::Node).unwrap().write(dir.path()).unwrap();
}
