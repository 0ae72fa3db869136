//! Tests of which certificates a list revokes, and which lists are accepted.

use std::time::SystemTime;

use rustls_pki_types::UnixTime;

use super::{signed::SIGNATURE, *};
use crate::{
    AdmitError, Authority, CertificateRefused, Credentials, Identity, IdentityError, IssueOptions, Issuer,
};

fn issue(authority: &Authority, name: &str) -> Credentials {
    authority.issue(name, Role::Node).unwrap().credentials().unwrap()
}

/// Whether `verifier` rejects `other` because its certificate was revoked.
fn rejects_as_revoked(verifier: &Credentials, other: &Credentials) -> bool {
    let verdict = verifier.verify_peer(other.certificate_chain(), UnixTime::now());
    assert!(matches!(verdict, Ok(_) | Err(CertificateRefused::Revoked)), "{verdict:?}");
    verdict.is_err()
}

#[test]
fn a_revocation_applies_only_to_certificates_issued_before_it() {
    let authority = Authority::ephemeral("dev").unwrap();
    let revocations = Revocations::default();
    let verifier = issue(&authority, "judge").with_revocations(&revocations);
    let mut issued = vec![issue(&authority, "lobby")];
    // Revocations and renewals alternate too quickly here for timestamps to order them.
    for _ in 0..5 {
        let list = authority.revoke("lobby", Role::Node).unwrap();
        assert_eq!(revocations.replace(&list).unwrap().len(), 1);
        assert!(issued.iter().all(|earlier| rejects_as_revoked(&verifier, earlier)));
        let renewed = issue(&authority, "lobby");
        assert!(!rejects_as_revoked(&verifier, &renewed));
        issued.push(renewed);
    }
    let client = authority.issue("lobby", Role::Client).unwrap().credentials().unwrap();
    assert!(!rejects_as_revoked(&verifier, &client), "a client with the same name is a different owner");
    assert!(!rejects_as_revoked(&verifier, &verifier));
}

#[test]
fn the_not_before_time_does_not_affect_revocation() {
    let authority = Authority::ephemeral("dev").unwrap();
    let list = authority.revoke("lobby", Role::Node).unwrap();
    let long_ago = SystemTime::UNIX_EPOCH;
    let options = IssueOptions { not_before: long_ago, ..IssueOptions::new("lobby", Role::Node) };
    let renewed = authority.issue_with(&options).unwrap().credentials().unwrap();
    assert!(!list.revokes(&renewed.peer_identity()));
}

#[test]
fn an_old_list_never_replaces_a_newer_one() {
    let authority = Authority::ephemeral("dev").unwrap();
    let lists = ["a", "b", "c"].map(|name| authority.revoke(name, Role::Node).unwrap());
    assert!(lists.is_sorted_by_key(RevocationList::number));
    let revocations = Revocations::default();
    let newly_revoked = |list| {
        revocations
            .replace(list)
            .map(|newly_revoked| newly_revoked.into_iter().map(|owner| owner.name).collect())
    };
    assert_eq!(newly_revoked(&lists[1]), Some(vec!["a".to_owned(), "b".to_owned()]));
    assert_eq!(newly_revoked(&lists[0]), None);
    assert_eq!(newly_revoked(&lists[1]), None);
    assert_eq!(newly_revoked(&lists[2]), Some(vec!["c".to_owned()]));
    assert_eq!(revocations.lists(), [lists[2].clone()]);
}

#[test]
fn only_an_unmodified_list_from_a_trusted_authority_is_accepted() {
    let authority = Authority::ephemeral("dev").unwrap();
    let verifier = issue(&authority, "judge");
    let text = authority.revoke("lobby", Role::Node).unwrap().text().to_owned();
    let read = |text: &str| verifier.read_revocations(text).map(|list| list.revoked().len());
    assert_eq!(read(&text), Ok(1));
    for (changed, problem) in [
        (text.replace("node lobby", "node cellar"), RevocationError::Signature),
        (text.replace("number ", "number 9"), RevocationError::Signature),
        (text.replace("mesh dev", "mesh prod"), RevocationError::Malformed),
        (text.replace("revocations 1", "revocations 2"), RevocationError::Malformed),
        (text.replace("signature ", "signature *"), RevocationError::Malformed),
        (text[..text.len() / 2].to_owned(), RevocationError::Malformed),
        (String::new(), RevocationError::Malformed),
        (SIGNATURE.to_owned(), RevocationError::Malformed),
        ("x".repeat(REVOCATIONS_BYTES_MAX + 1), RevocationError::TooLarge),
        (
            Authority::ephemeral("dev").unwrap().revoke("lobby", Role::Node).unwrap().text().to_owned(),
            RevocationError::UnknownAuthority,
        ),
    ] {
        assert_eq!(read(&changed), Err(problem), "{}", &changed[..changed.len().min(300)]);
    }
}

#[test]
fn the_largest_list_can_be_read_and_no_owner_is_added_to_it() {
    let authority = Authority::ephemeral(&"m".repeat(63)).unwrap();
    let owner = |number| (OwnerKey { role: Role::Client, name: format!("{number:0>63}") }, u64::MAX);
    let full = authority.sign_revocations(7, (0..REVOKED_MAX).map(owner).collect(), false).unwrap();
    let read = authority.read_revocations(full.text()).unwrap();
    assert_eq!(read.revoked().len(), REVOKED_MAX);
    authority.take_revocations(&full).unwrap();
    let error = authority.revoke("one-more", Role::Node).unwrap_err();
    assert!(matches!(error, IdentityError::Revoke(RevocationError::Full)), "{error}");
    authority.revoke(&format!("{:0>63}", 7), Role::Client).unwrap();
}

#[test]
fn lines_of_newer_versions_are_skipped() {
    let authority = Authority::ephemeral("dev").unwrap();
    let list = authority.revoke("lobby", Role::Node).unwrap();
    let signed = format!("{}serial 17\n", list.text().split_once(SIGNATURE).unwrap().0);
    for line in ["node lobby", "node lobby 7 8", "queen lobby 7", "node Lobby 7", "node lobby x", ""] {
        assert_eq!(parse_owner(line), None, "{line}");
    }
    assert!(signed.lines().filter_map(parse_owner).count() == 1);
}

#[test]
fn a_list_is_stored_in_the_ca_directory_and_a_corrupt_one_does_not_prevent_issuing() {
    let dir = tempfile::tempdir().unwrap();
    let home = dir.path().join("authority");
    let authority = Authority::init(&home, "dev").unwrap();
    let verifier = issue(&authority, "judge");
    let list = authority.revoke("lobby", Role::Node).unwrap();
    assert_eq!(Authority::open(&home).unwrap().revocations().unwrap(), Some(list.clone()));
    let stored: Vec<_> = verifier.stored_revocations(&home).into_iter().flatten().collect();
    assert_eq!(stored, std::slice::from_ref(&list));

    let path = path(&home, list.authority());
    std::fs::write(&path, "number 99999999999999999999\nhalf a fi").unwrap();
    assert!(matches!(authority.revocations(), Err(IdentityError::Revocations { .. })));
    assert!(authority.revoke("cellar", Role::Node).is_err(), "revoking would lose earlier revocations");
    let renewed = issue(&authority, "lobby");
    assert!(!list.revokes(&renewed.peer_identity()), "new certificates are still valid");
    verifier.store_revocations(&list, &home).unwrap();
    assert_eq!(authority.revocations().unwrap(), Some(list), "a good list replaces a damaged one");
    #[cfg(unix)]
    assert_eq!(std::os::unix::fs::MetadataExt::mode(&path.metadata().unwrap()) & 0o777, 0o644);
}

#[test]
fn an_identity_does_not_renew_a_revoked_certificate() {
    let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::ephemeral("dev").unwrap());
    let in_files = Identity::dev(dir.path()).unwrap();
    let authority_in_files = Authority::open(&in_files.authority_dir().unwrap()).unwrap();
    for (identity, authority) in
        [(in_files, authority_in_files), (Identity::issued_by(&authority), authority.clone())]
    {
        identity.credentials("lobby").unwrap();
        authority.revoke("lobby", Role::Node).unwrap();
        let error = identity.credentials("lobby").unwrap_err();
        assert!(matches!(&error, IdentityError::Revoked { name, .. } if name == "lobby"), "{error}");
        identity.credentials("cellar").unwrap();
        identity.client_credentials("cli").unwrap();
        authority.issue("lobby", Role::Node).unwrap();
    }
}

#[test]
fn certificates_issued_by_a_revoked_host_are_rejected_too() {
    let dir = tempfile::tempdir().unwrap();
    let root = Authority::init(&dir.path().join("root"), "dev").unwrap();
    let intermediate = root.delegate("cellar", &dir.path().join("cellar")).unwrap();
    let revocations = Revocations::default();
    let verifier = issue(&root, "judge").with_revocations(&revocations);
    let attic = issue(&intermediate, "attic");
    assert!(!rejects_as_revoked(&verifier, &attic));
    assert!(matches!(intermediate.revoke("judge", Role::Node), Err(IdentityError::NotTheRoot)));
    revocations.replace(&root.revoke("cellar", Role::Node).unwrap()).unwrap();
    assert!(rejects_as_revoked(&verifier, &attic));
    let again = root.delegate("cellar", &dir.path().join("again")).unwrap();
    assert!(!rejects_as_revoked(&verifier, &issue(&again, "attic")));
}

#[test]
fn a_revoked_host_gets_no_certificate_by_its_old_invitation_or_by_renewal() {
    let dir = tempfile::tempdir().unwrap();
    Authority::init(dir.path(), "dev").unwrap();
    let issuer = Issuer::open(dir.path()).unwrap();
    let key = issue(issuer.authority(), "any").peer_identity().public_key().unwrap();
    let invited = issuer.invite("cellar", Role::Node, Vec::new()).unwrap().request(&key);
    issuer.admit(&invited).unwrap();
    let cellar = issue(issuer.authority(), "cellar").peer_identity();
    issuer.renew(&cellar).unwrap();
    issuer.authority().revoke("cellar", Role::Node).unwrap();
    assert!(matches!(issuer.admit(&invited), Err(AdmitError::Revoked(_))));
    assert!(matches!(issuer.renew(&cellar), Err(IdentityError::Revoked { .. })));
    issuer.admit(&issuer.invite("cellar", Role::Node, Vec::new()).unwrap().request(&key)).unwrap();
}

// === two copies of an authority ===

/// Returns a CA, and a copy of its directory as it might exist on another host.
fn two_copies(dir: &std::path::Path) -> [Authority; 2] {
    let homes = ["office", "safe"].map(|name| dir.join(name));
    Authority::init(&homes[0], "dev").unwrap();
    std::fs::create_dir(&homes[1]).unwrap();
    for file in ["authority.pem", "authority.key.pem"] {
        std::fs::copy(homes[0].join(file), homes[1].join(file)).unwrap();
    }
    homes.map(|home| Authority::open(&home).unwrap())
}

fn names(list: &RevocationList) -> Vec<String> {
    list.revoked().map(|owner| owner.name).collect()
}

#[test]
fn revocations_by_two_copies_of_an_authority_are_merged() {
    let dir = tempfile::tempdir().unwrap();
    let [office, safe] = two_copies(dir.path());
    let [older, newer] = [(&office, "attic"), (&safe, "cellar")].map(|(authority, name)| {
        let list = authority.revoke(name, Role::Node).unwrap();
        std::thread::sleep(std::time::Duration::from_millis(2));
        list
    });
    let unions = [office.merge_revocations(&newer).unwrap(), safe.merge_revocations(&older).unwrap()];
    assert_eq!(unions[0], unions[1], "both copies sign the same list");
    assert_eq!(names(&unions[0]), ["attic", "cellar"]);
    assert!(unions[0].number() > newer.number());
    assert_eq!(office.revocations().unwrap(), Some(unions[0].clone()));
    // Merging a list with no new revocations changes nothing.
    assert_eq!(office.merge_revocations(&older).unwrap(), unions[0]);
    assert_eq!(names(&office.revoke("loft", Role::Node).unwrap()), ["attic", "cellar", "loft"]);
}

#[test]
fn a_newer_list_never_undoes_a_revocation() {
    let dir = tempfile::tempdir().unwrap();
    let [office, safe] = two_copies(dir.path());
    let victims = ["attic", "cellar"].map(|name| issue(&office, name));
    let older = office.revoke("attic", Role::Node).unwrap();
    std::thread::sleep(std::time::Duration::from_millis(2));
    let newer = safe.revoke("cellar", Role::Node).unwrap();
    let union = office.merge_revocations(&newer).unwrap();
    let data = dir.path().join("data");
    for order in [[&older, &newer], [&newer, &older]] {
        let revocations = Revocations::default();
        let verifier = issue(&office, "judge").with_revocations(&revocations);
        for list in order {
            assert!(revocations.lack(list.authority(), list.number(), true));
            assert_eq!(revocations.replace(list).unwrap().len(), 1);
            assert!(!revocations.lack(list.authority(), list.number(), true));
            verifier.store_revocations(list, &data).unwrap();
        }
        assert!(victims.iter().all(|victim| rejects_as_revoked(&verifier, victim)));
        assert_eq!(revocations.lists(), [older.clone(), newer.clone()]);

        let restarted = Revocations::default();
        for stored in verifier.stored_revocations(&data) {
            restarted.replace(&stored.unwrap());
        }
        assert_eq!(restarted.lists(), [older.clone(), newer.clone()]);
        assert_eq!(revocations.replace(&union).unwrap(), [], "the union revokes nothing new");
        assert_eq!(revocations.lists(), std::slice::from_ref(&union));
        verifier.store_revocations(&union, &data).unwrap();
        assert_eq!(verifier.stored_revocations(&data).len(), 1);
        std::fs::remove_dir_all(&data).unwrap();
    }
}

// === lists that cannot be read ===

#[test]
fn a_corrupt_list_blocks_renewals_and_is_backed_up_when_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let identity = Identity::dev(dir.path()).unwrap();
    let home = identity.authority_dir().unwrap();
    let issuer = Issuer::open(&home).unwrap();
    let lobby = identity.credentials("lobby").unwrap();
    let key = lobby.peer_identity().public_key().unwrap();
    let invited = issuer.invite("attic", Role::Node, Vec::new()).unwrap().request(&key);
    let list = issuer.authority().revoke("cellar", Role::Node).unwrap();
    let file = path(&home, list.authority());
    std::fs::write(&file, "half a fi").unwrap();

    let message = issuer.renew(&lobby.peer_identity()).unwrap_err().to_string();
    assert!(message.contains("is damaged; `qmesh ca revoke --node HOST:PORT`"), "{message}");
    assert!(matches!(issuer.admit(&invited), Err(AdmitError::Identity(IdentityError::Revocations { .. }))));
    let kept = identity.credentials("lobby").unwrap();
    assert_eq!(kept.certificate_chain(), lobby.certificate_chain(), "the certificate stays in use");

    issuer.authority().merge_revocations(&list).unwrap();
    issuer.renew(&lobby.peer_identity()).unwrap();
    let mut files = std::fs::read_dir(&home).unwrap().map(|entry| entry.unwrap().path());
    let backup = files.find(|path| path.to_string_lossy().contains(".damaged-")).unwrap();
    assert_eq!(std::fs::read_to_string(backup).unwrap(), "half a fi");
}

// === certificate lineage ===

#[test]
fn a_renewed_certificate_is_revoked_with_the_authority_that_issued_the_first_one() {
    let dir = tempfile::tempdir().unwrap();
    let home = dir.path().join("root");
    let root = Authority::init(&home, "dev").unwrap();
    let [attic, loft] = ["attic", "loft"].map(|name| {
        let home = dir.path().join(name);
        root.delegate(name, &home).unwrap();
        Issuer::open(&home).unwrap()
    });
    let stolen = attic.authority().issue("thief", Role::Node).unwrap();
    let renewed_by = |issuer: &Issuer, before: &Credentials| {
        let certificate = issuer.renew(&before.peer_identity()).unwrap().certificate;
        Credentials::from_pem(&certificate, &stolen.key().to_pem(), stolen.authority_pem()).unwrap()
    };
    let at_root = renewed_by(&Issuer::open(&home).unwrap(), &stolen.credentials().unwrap());
    let at_loft = renewed_by(&loft, &at_root);
    let at_attic = renewed_by(&attic, &at_loft);
    for (renewed, hosts) in
        [(&at_root, &["attic"][..]), (&at_loft, &["loft", "attic"]), (&at_attic, &["attic", "loft"])]
    {
        assert_eq!(renewed.peer_identity().depends_on().collect::<Vec<_>>(), hosts);
    }
    let honest = issue(&root, "honest");
    let list = root.revoke("attic", Role::Node).unwrap();
    for renewed in [&at_root, &at_loft, &at_attic] {
        assert!(list.revokes(&renewed.peer_identity()));
    }
    assert!(!list.revokes(&honest.peer_identity()));
    assert!(matches!(
        Issuer::open(&home).unwrap().renew(&at_root.peer_identity()),
        Err(IdentityError::Revoked { .. })
    ));
}

#[test]
fn an_authority_renews_certificates_from_another_authority_only_near_expiry() {
    let dir = tempfile::tempdir().unwrap();
    let home = dir.path().join("root");
    let root = Authority::init(&home, "dev").unwrap();
    root.delegate("attic", &dir.path().join("attic")).unwrap();
    let [root, attic] = [&home, &dir.path().join("attic")].map(|home| Issuer::open(home).unwrap());
    let peers = [&root, &attic].map(|issuer| issue(issuer.authority(), "loft").peer_identity());
    let day = std::time::Duration::from_hours(24);
    for (days, renews_others) in [(46, false), (59, false), (61, true), (100, true)] {
        let now = SystemTime::now() + day * days;
        assert!(root.renews(&peers[0], now) && attic.renews(&peers[1], now));
        assert_eq!([root.renews(&peers[1], now), attic.renews(&peers[0], now)], [renews_others; 2], "{days}");
    }
    // The host replaces its CA key.
    std::fs::remove_dir_all(dir.path().join("attic")).unwrap();
    root.authority().delegate("attic", &dir.path().join("attic")).unwrap();
    let attic = Issuer::open(&dir.path().join("attic")).unwrap();
    assert!(attic.renews(&peers[1], SystemTime::now()));
}

#[test]
fn a_renewal_by_an_authority_that_missed_a_revocation_is_still_revoked() {
    let dir = tempfile::tempdir().unwrap();
    let [office, _safe] = two_copies(dir.path());
    let safe = Issuer::open(&dir.path().join("safe")).unwrap();
    let thief = office.issue("thief", Role::Node).unwrap();
    let list = office.revoke("thief", Role::Node).unwrap();
    std::thread::sleep(std::time::Duration::from_millis(2));
    // The other copy has a newer list, which does not revoke the thief.
    safe.authority().revoke("cellar", Role::Node).unwrap();
    let renewed = safe.renew(&thief.credentials().unwrap().peer_identity()).unwrap().certificate;
    let renewed = Credentials::from_pem(&renewed, &thief.key().to_pem(), thief.authority_pem()).unwrap();
    assert!(list.revokes(&renewed.peer_identity()));
    let invited = issue(safe.authority(), "thief");
    assert!(!list.revokes(&invited.peer_identity()), "a new key is not revoked");
}
