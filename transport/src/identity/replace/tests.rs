//! Replacing a root CA: chains, revocations, intermediate CAs, and forged replacements.

use std::fs;

use qmesh_test_support::files::move_file;
use tempfile::TempDir;

use super::*;
use crate::{
    CertificateRefused, Identity, Issued, RevocationError, Revocations, Role, identity::refused::unix,
};

fn root() -> (TempDir, Authority) {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::init(&dir.path().join("authority"), "home").unwrap();
    (dir, authority)
}

fn verify(verifier: &Credentials, peer: &Issued) -> Result<(), CertificateRefused> {
    verifier.verify_peer(&pem::certificates(peer.certificate_pem()), unix(SystemTime::now())).map(drop)
}

fn copy_files(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for file in [CERTIFICATE_FILE, KEY_FILE] {
        fs::copy(from.join(file), to.join(file)).unwrap();
    }
}

#[test]
fn old_and_new_members_accept_each_other_until_the_old_root_is_retired() {
    let (_dir, old) = root();
    let away = old.issue("away", Role::Node).unwrap();
    old.begin_replacement().unwrap();
    let moved = old.current().issue("moved", Role::Node).unwrap();
    assert_ne!(old.current().signer(), old.signer());
    assert_eq!(verify(&away.credentials().unwrap(), &moved), Ok(()));
    assert_eq!(verify(&moved.credentials().unwrap(), &away), Ok(()));

    old.finish_replacement().unwrap();
    let later = old.current().issue("later", Role::Node).unwrap().credentials().unwrap();
    assert_eq!(later.authority_ids(), [old.current().signer()]);
    assert_eq!(verify(&later, &moved), Ok(()));
    assert_eq!(verify(&later, &away), Err(CertificateRefused::UnknownAuthority));
}

#[test]
fn revocations_apply_across_both_roots() {
    let (_dir, old) = root();
    let [member, before, during] =
        ["member", "before", "during"].map(|name| old.issue(name, Role::Node).unwrap());
    old.revoke("before", Role::Node).unwrap();
    old.begin_replacement().unwrap();
    let new = old.current();
    let list = new.revoke("during", Role::Node).unwrap();
    // The member trusts only the old root.
    let member = member.credentials().unwrap().with_revocations(&Revocations::default());
    member.revocations().replace(&member.read_revocations(list.text()).unwrap());
    for revoked in [before, during] {
        assert_eq!(verify(&member, &revoked), Err(CertificateRefused::Revoked));
    }
    assert_eq!(verify(&member, &new.issue("before", Role::Node).unwrap()), Ok(()));
    let retired = new.finish_replacement().unwrap();
    assert_eq!(retired.revoked().len(), 2);
    assert!(new.revoke("later", Role::Node).unwrap().retires(), "later lists keep the old root retired");
}

#[test]
fn a_member_that_trusts_only_the_old_root_reads_the_stored_list_of_its_successor() {
    let ((dir, old), (_other_dir, other)) = (root(), root());
    let lists = dir.path().join("lists");
    let [member, lost] = ["member", "lost"].map(|name| old.issue(name, Role::Node).unwrap());
    old.begin_replacement().unwrap();
    let list = old.current().revoke("lost", Role::Node).unwrap();
    member.credentials().unwrap().store_revocations(&list, &lists).unwrap();
    let stranger = other.issue("stranger", Role::Node).unwrap().credentials().unwrap();
    stranger.store_revocations(&other.revoke("member", Role::Node).unwrap(), &lists).unwrap();

    let restarted = member.credentials().unwrap().with_revocations(&Revocations::default());
    let stored: Vec<_> = restarted.stored_revocations(&lists).into_iter().map(Result::unwrap).collect();
    assert_eq!(stored, [list]);
    restarted.revocations().replace(&stored[0]);
    assert_eq!(verify(&restarted, &lost), Err(CertificateRefused::Revoked));
}

#[test]
fn a_host_follows_the_list_and_a_revoked_node_gets_no_certificate_from_the_new_root() {
    let (dir, old) = root();
    let host = Identity::open(dir.path()).unwrap();
    let [cellar, _lost] = ["cellar", "lost"].map(|name| host.credentials(name).unwrap());
    let paths = old.issue("shed", Role::Node).unwrap().write(&dir.path().join("shed")).unwrap();
    let shed = Identity::pem_files(&paths[0], &paths[1], &paths[2]).unwrap();
    old.revoke("lost", Role::Node).unwrap();
    let list = old.begin_replacement().unwrap();
    assert!(shed.follow_replacement(&list).unwrap() && !shed.follow_replacement(&list).unwrap());
    assert!(shed.credentials("shed").unwrap().is_authority_replaced());
    let renewed = host.credentials("cellar").unwrap();
    assert!(renewed.id() == cellar.id() && !renewed.is_authority_replaced());
    assert_ne!(renewed.certificate_chain(), cellar.certificate_chain());

    old.finish_replacement().unwrap();
    assert!(!host.follow_replacement(&list).unwrap(), "an older list does not restore the old root");
    assert!(matches!(host.credentials("lost"), Err(IdentityError::Revoked { .. })));
}

#[test]
fn an_intermediate_ca_moves_to_the_new_root_with_its_key() {
    let ((_dir, old), attic) = (root(), tempfile::tempdir().unwrap());
    let away = old.issue("away", Role::Node).unwrap().credentials().unwrap();
    let intermediate = old.delegate("attic", &attic.path().join("authority")).unwrap();
    let host = Identity::open(attic.path()).unwrap();
    host.credentials("attic").unwrap();
    host.follow_replacement(&old.begin_replacement().unwrap()).unwrap();
    let (replaced, now) = (intermediate.current(), SystemTime::now());
    let extended = old.current().extend(replaced.due_for_extension(now).unwrap(), "attic", now).unwrap();
    replaced.take_extension(&extended).unwrap();
    let moved = intermediate.current();
    assert!(!moved.is_replaced() && moved.signer() == intermediate.signer());
    assert!(!host.credentials("attic").unwrap().is_authority_replaced());
    assert_eq!(verify(&away, &moved.issue("loft", Role::Node).unwrap()), Ok(()));
    host.follow_replacement(&old.finish_replacement().unwrap()).unwrap();
    assert_eq!(host.credentials("attic").unwrap().authority_ids(), [old.current().signer()]);
}

#[test]
fn only_the_trusted_root_names_its_successor_and_only_once() {
    let ((dir, old), (_other_dir, other)) = (root(), root());
    let member = old.issue("member", Role::Node).unwrap().credentials().unwrap();
    let foreign = other.begin_replacement().unwrap();
    assert_eq!(member.read_revocations(foreign.text()), Err(RevocationError::UnknownAuthority));

    // A root that names ours as its predecessor, with a cross certificate that ours did not sign.
    let forged_dir = dir.path().join("forged");
    let mut params = root_template("home", SystemTime::now()).unwrap();
    params.distinguished_name.push(DnType::OrganizationalUnitName, format!("{REPLACES}{}", old.signer()));
    let key = KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
    let [own, cross] =
        [params.self_signed(&key), params.signed_by(&key, other.issuer())].map(|made| made.unwrap().pem());
    let forged = Authority::of_root_key(&forged_dir, own, &(key.serialize_pem() + &cross)).unwrap();
    let forged = forged.sign_after(None, true).unwrap();
    assert_eq!(member.read_revocations(forged.text()), Err(RevocationError::Signature));

    let copy = dir.path().join("copy");
    copy_files(&dir.path().join("authority"), &copy);
    let (copy, list) = (Authority::open(&copy).unwrap(), old.begin_replacement().unwrap());
    assert!(matches!(copy.take_revocations(&list), Err(IdentityError::Replaced)));
    member.revocations().replace(&member.read_revocations(list.text()).unwrap());
    let rival = copy.begin_replacement().unwrap();
    assert_eq!(member.read_revocations(rival.text()), Err(RevocationError::UnknownAuthority));
}

#[test]
fn an_interrupted_replacement_resumes_with_the_same_key() {
    let (dir, old) = root();
    let (home, before) = (dir.path().join("authority"), dir.path().join("before"));
    copy_files(&home, &before);
    let first = old.begin_replacement().unwrap();
    move_file(home.join(KEY_FILE), home.join(PENDING_KEY_FILE));
    fs::copy(before.join(KEY_FILE), home.join(KEY_FILE)).unwrap();
    assert_eq!(Authority::open(&home).unwrap().signer(), old.signer());
    assert_eq!(old.begin_replacement().unwrap().authority(), first.authority());
    let repeated = old.begin_replacement().unwrap();
    assert!(repeated.authority() == first.authority() && repeated.number() > first.number());
    assert!(matches!(root().1.finish_replacement(), Err(IdentityError::NoReplacement)));
}

#[test]
fn a_stored_directory_from_the_middle_of_a_replacement_opens() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/support/identity/rotating");
    let authority = Authority::open(&dir).unwrap();
    assert!(authority.is_replacing() && authority.replacement().is_some());
    let list = authority.revocations().unwrap().unwrap();
    assert_eq!((list.replaces(), list.retires(), list.revoked().len()), (authority.predecessor(), false, 1));
    let records = authority.records().unwrap();
    let owners: Vec<_> =
        records.certificates.iter().map(|record| (&*record.name, record.authority)).collect();
    assert_eq!(owners, [("cellar", Some(authority.signer())), ("ops", Some(authority.signer()))]);
    assert!(records.since.is_some_and(|since| since < records.certificates[0].expires_at));
}

#[test]
fn a_limited_or_expired_subordinate_cannot_pass_for_a_successor() {
    let (now, (dir, old)) = (SystemTime::now(), root());
    let is_accepted = |issued_at, limit: fn(&mut rcgen::CertificateParams)| {
        let mut params = root_template("home", issued_at).unwrap();
        params
            .distinguished_name
            .push(DnType::OrganizationalUnitName, format!("{REPLACES}{}", old.root_id()));
        let key = KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
        let root = params.self_signed(&key).unwrap().pem();
        mark_as_authority(&mut params, CROSS_PATH_LENGTH);
        limit(&mut params);
        let cross = params.signed_by(&key, old.issuer()).unwrap().pem();
        let key_file = [key.serialize_pem(), root.clone(), cross].concat();
        let list =
            Authority::of_root_key(dir.path(), root, &key_file).unwrap().sign_after(None, true).unwrap();
        old.read_revocations(list.text()).is_ok()
    };
    assert!(is_accepted(now, |_| {}));
    let accepted = [
        is_accepted(now - 2 * crate::AUTHORITY_LIFETIME, |_| {}),
        is_accepted(now + crate::AUTHORITY_LIFETIME, |_| {}),
        is_accepted(now, |cross| cross.not_after -= crate::AUTHORITY_LIFETIME / 2),
        is_accepted(now, |cross| mark_as_authority(cross, 0)),
        is_accepted(now, |cross| cross.subject_alt_names.clear()),
        is_accepted(now, |cross| {
            cross.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ServerAuth]
        }),
        is_accepted(now, |cross| {
            let permitted_subtrees = vec![rcgen::GeneralSubtree::DnsName("team.example".to_owned())];
            cross.name_constraints =
                Some(rcgen::NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
        }),
    ];
    assert_eq!(accepted, [false; 7]);
}
