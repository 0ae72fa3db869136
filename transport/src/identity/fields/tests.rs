//! Compares what is read with what x509-parser reads.

use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, KeyUsagePurpose, date_time_ymd};

use super::*;

const COMMON_NAME: [u64; 4] = [2, 5, 4, 3];

/// Settings of certificates that differ in all fields that are read.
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
fn all_fields_are_those_that_another_parser_reads() {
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
fn a_certificate_that_is_cut_or_goes_on_is_none() {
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
        // A byte of the algorithm's identifier.
        info[8] ^= 1;
        assert!(matches!(CertifiableKey::of(&info), Err(IdentityError::UnsupportedKey)));
    }
}
