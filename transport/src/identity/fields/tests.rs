//! Differential tests of the certificate parser against x509-parser.

use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, IsCa, KeyPair, KeyUsagePurpose, SanType,
    date_time_ymd,
};

use super::*;
use crate::identity::{
    Authority, CertificateRefused, Credentials, Role,
    authority::{first_certificate, mark_as_authority},
};

const COMMON_NAME: [u64; 4] = [2, 5, 4, 3];

/// Certificate parameters that vary every parsed field.
fn variants() -> impl Iterator<Item = CertificateParams> {
    use KeyUsagePurpose::{CrlSign, DecipherOnly, DigitalSignature, KeyAgreement, KeyCertSign};
    let usages =
        [vec![], vec![DigitalSignature], vec![KeyCertSign], vec![CrlSign], vec![KeyAgreement, DecipherOnly]];
    let kinds = [IsCa::NoCa, IsCa::ExplicitNoCa, IsCa::Ca(BasicConstraints::Constrained(0))];
    let names = [
        DnValue::Utf8String("Zürich".to_owned()),
        DnValue::PrintableString("plain".try_into().unwrap()),
        DnValue::Ia5String("a@b".try_into().unwrap()),
        DnValue::BmpString("wide".try_into().unwrap()),
    ];
    (0..60).map(move |number| {
        let mut params = CertificateParams::default();
        params.key_usages.clone_from(&usages[number % 5]);
        params.is_ca = kinds[number % 3];
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, "first");
        params.distinguished_name.push(DnType::CommonName, names[number % 4].clone());
        params.not_after = date_time_ymd([1999, 2049, 2050, 9999][number / 15], 12, 31);
        params
    })
}

#[test]
fn all_fields_match_another_parser() {
    let key = KeyPair::generate().unwrap();
    for params in variants() {
        let certificate = params.self_signed(&key).unwrap();
        let ours = CertificateFields::of(certificate.der()).unwrap();
        let (_, theirs) = x509_parser::parse_x509_certificate(certificate.der()).unwrap();
        assert_eq!(ours.signed, theirs.tbs_certificate.as_ref());
        assert_eq!(ours.signature, theirs.signature_value.as_ref());
        assert_eq!(ours.key, key.public_key_raw());
        let validity = ours.validity().unwrap();
        assert_eq!(validity.not_before, theirs.validity().not_before.to_datetime());
        assert_eq!(validity.not_after, theirs.validity().not_after.to_datetime());
        let name = theirs.subject().iter_common_name().next().unwrap();
        assert_eq!(ours.attribute(&COMMON_NAME), name.as_str().ok());
        assert_eq!(ours.subject().unwrap(), params.distinguished_name);
        assert_eq!(ours.is_authority(), theirs.is_ca());
        let usage = theirs.key_usage().unwrap();
        let signs = usage.is_some_and(|usage| usage.value.key_cert_sign() || usage.value.crl_sign());
        assert_eq!(ours.signs_certificates(), signs, "{:?}", params.key_usages);
        if theirs.is_ca() {
            assert_eq!(ours.key_identifier().unwrap(), params.key_identifier(&key));
        }
    }
}

#[test]
fn a_certificate_that_is_truncated_or_has_trailing_bytes_is_rejected() {
    let certificate = CertificateParams::default().self_signed(&KeyPair::generate().unwrap()).unwrap();
    let bytes: &[u8] = certificate.der();
    assert!((0..bytes.len()).all(|length| CertificateFields::of(&bytes[..length]).is_none()));
    assert!(CertificateFields::of(&[bytes, &[0]].concat()).is_none());
}

#[test]
fn keys_of_three_algorithms_can_be_certified() {
    for algorithm in [&PKCS_ED25519, &PKCS_ECDSA_P256_SHA256, &PKCS_ECDSA_P384_SHA384] {
        let mut info = KeyPair::generate_for(algorithm).unwrap().subject_public_key_info();
        assert_eq!(CertifiableKey::of(&info).unwrap().algorithm(), algorithm);
        // Corrupt a byte of the algorithm identifier.
        info[8] ^= 1;
        assert!(matches!(CertifiableKey::of(&info), Err(IdentityError::UnsupportedKey)));
    }
}

fn params_for(uri: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.subject_alt_names = vec![SanType::URI(uri.try_into().unwrap())];
    params
}

#[test]
fn an_authority_with_an_unusual_subject_issues_valid_certificates() {
    let plain = || DnValue::Utf8String("plain".to_owned());
    for (oid, value) in [
        (COMMON_NAME.to_vec(), DnValue::UniversalString("Zürich".try_into().unwrap())),
        (vec![2, 25, u64::MAX >> 1], plain()),
        (vec![2, 999, 1], plain()),
        (vec![1; 60], plain()),
    ] {
        let (dir, key) = (tempfile::tempdir().unwrap(), KeyPair::generate().unwrap());
        let mut params = params_for("spiffe://house");
        mark_as_authority(&mut params, 1);
        params.distinguished_name.push(DnType::from_oid(&oid), value);
        let certificate = params.self_signed(&key).unwrap();
        // Create a CA and overwrite its files, which keeps their permissions.
        Authority::init(dir.path(), "house").unwrap();
        std::fs::write(dir.path().join("authority.pem"), certificate.pem()).unwrap();
        std::fs::write(dir.path().join("authority.key.pem"), key.serialize_pem()).unwrap();

        let issued = Authority::open(dir.path()).unwrap().issue("attic", Role::Node).unwrap();
        issued.credentials().unwrap();
        let issued = first_certificate(issued.certificate_pem()).unwrap();
        let (_, member) = x509_parser::parse_x509_certificate(&issued).unwrap();
        let (_, authority) = x509_parser::parse_x509_certificate(certificate.der()).unwrap();
        assert_eq!(member.issuer().as_raw(), authority.subject().as_raw(), "{oid:?}");
    }
}

#[test]
fn an_empty_truncated_or_oversized_oid_does_not_decode() {
    let too_large = [vec![0x81_u8; ARC_BYTES_MAX], vec![0]].concat();
    for oid in [vec![], vec![0x55, 0x84], too_large] {
        let entry = Entry { oid: &oid, tag: None, value: &[] };
        assert_eq!(entry.arcs(), None, "{oid:?}");
    }
}

#[test]
fn extending_an_authority_allows_key_types_that_members_cannot_use() {
    let dir = tempfile::tempdir().unwrap();
    let root = Authority::init(dir.path(), "house").unwrap();
    let mut params = params_for("spiffe://house/node/attic");
    mark_as_authority(&mut params, 0);
    for algorithm in [
        &PKCS_RSA_SHA256,
        &rcgen::PKCS_RSA_SHA512,
        #[cfg(feature = "aws-lc")]
        &rcgen::PKCS_ECDSA_P521_SHA256,
    ] {
        // The key signs nothing here, so any bytes will do.
        let key = CertifiableKey { algorithm, key: vec![4; 133] };
        let info = key.subject_public_key_info();
        assert!(matches!(CertifiableKey::of(&info), Err(IdentityError::UnsupportedKey)));
        let current_certificate = params.signed_by(&key, root.issuer()).unwrap();
        let extended = root.extend(&current_certificate.pem(), "attic", SystemTime::now()).unwrap();
        let extended = first_certificate(&extended).unwrap();
        let (_, theirs) = x509_parser::parse_x509_certificate(&extended).unwrap();
        assert_eq!(theirs.public_key().raw, info.as_slice());
    }
}

#[test]
fn an_unparsable_key_usage_counts_as_absent() {
    let (root, key) = (Authority::ephemeral("house").unwrap(), KeyPair::generate().unwrap());
    for (case, usage, signs) in [
        ("no bit string", vec![0x05, 0], false),
        ("cut", vec![0x03, 2, 7], false),
        ("unused bits that are set", vec![0x03, 2, 7, 0x86], false),
        ("keyCertSign and a further byte", vec![0x03, 2, 2, 0x04, 0], true),
    ] {
        let mut params = params_for("spiffe://house/client/ada");
        params.custom_extensions.push(CustomExtension::from_oid_content(&[2, 5, 29, 15], usage));
        let certificate = params.signed_by(&key, root.issuer()).unwrap();
        let (_, theirs) = x509_parser::parse_x509_certificate(certificate.der()).unwrap();
        let theirs = theirs.key_usage().ok().flatten().is_some_and(|usage| usage.value.key_cert_sign());
        assert_eq!(theirs, signs, "{case}");
        match Credentials::from_pem(&certificate.pem(), &key.serialize_pem(), root.certificate_pem()) {
            Ok(_) => assert!(!signs, "{case}"),
            Err(IdentityError::Certificate(CertificateRefused::Purpose)) => assert!(signs, "{case}"),
            Err(other) => panic!("{case}: {other}"),
        }
    }
}
