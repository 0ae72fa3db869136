//! Parses the certificate fields (RFC 5280, section 4.1) that webpki does not expose.
//!
//! This module verifies nothing; webpki does that. The `der` crate splits the bytes into values, and this
//! module maps them to fields by position. A full X.509 library is avoided because it would enlarge the build
//! of a small program by a tenth.

use std::time::{Duration, SystemTime};

use der::{
    Decode as _, Length, Reader as _, SliceReader, Tag, TagNumber, Tagged as _,
    asn1::{AnyRef, BitStringRef, GeneralizedTime, ObjectIdentifier, UtcTime},
};
use rcgen::{
    DistinguishedName, DnType, DnValue, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ED25519,
    PKCS_RSA_SHA256, PublicKeyData, SignatureAlgorithm,
    string::{BmpString, UniversalString},
};
use rustls_pki_types::CertificateDer;

use super::{CertificateRefused, IdentityError};

const VERSION: Tag = Tag::ContextSpecific { constructed: true, number: TagNumber(0) };
const EXTENSIONS: Tag = Tag::ContextSpecific { constructed: true, number: TagNumber(3) };
/// The tag of a `UniversalString`, which `der` does not support.
const UNIVERSAL_STRING: u8 = 0x1C;

/// Maximum encoded length of one arc of an object identifier: 63 bits, which fit in the `u64` that rcgen
/// uses. A CA whose subject has a longer arc fails to open.
const ARC_BYTES_MAX: usize = 9;

const KEY_IDENTIFIER: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.14");
const KEY_USAGE: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.15");
const BASIC_CONSTRAINTS: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.19");
const NAME_CONSTRAINTS: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.30");
const EXTENDED_KEY_USAGE: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.37");

/// The bit positions of `keyCertSign` and `cRLSign` in the key usage extension.
const AUTHORITY_USAGE_BITS: [usize; 2] = [5, 6];

static MEMBER_KEY_ALGORITHMS: &[&SignatureAlgorithm] =
    &[&PKCS_ED25519, &PKCS_ECDSA_P256_SHA256, &PKCS_ECDSA_P384_SHA384];
/// Additional key algorithms allowed for a CA. A public key does not specify a hash, so any hash will do.
static AUTHORITY_KEY_ALGORITHMS: &[&SignatureAlgorithm] = &[
    &PKCS_RSA_SHA256,
    #[cfg(feature = "aws-lc")]
    &rcgen::PKCS_ECDSA_P521_SHA512,
];

/// The fields of a certificate, borrowed from its DER encoding.
pub(super) struct CertificateFields<'a> {
    /// The bytes that the issuer signed.
    pub(super) signed: &'a [u8],
    pub(super) signature: &'a [u8],
    /// The public key, without its algorithm identifier.
    pub(super) key: &'a [u8],
    serial: &'a [u8],
    validity: &'a [u8],
    subject: &'a [u8],
    extensions: Vec<Entry<'a>>,
}

/// An extension, or an attribute of the subject.
struct Entry<'a> {
    /// The object identifier, without tag and length.
    oid: &'a [u8],
    /// `None` for a `UniversalString`.
    tag: Option<Tag>,
    value: &'a [u8],
}

/// A public key that a CA can certify.
pub(super) struct CertifiableKey {
    algorithm: &'static SignatureAlgorithm,
    key: Vec<u8>,
}

/// The validity period of a certificate.
#[derive(Clone, Copy, Debug)]
pub(super) struct Validity {
    pub(super) not_before: SystemTime,
    pub(super) not_after: SystemTime,
}

impl<'a> CertificateFields<'a> {
    /// Locates the fields. Returns `None` if the bytes are not a certificate.
    pub(super) fn of(certificate: &'a [u8]) -> Option<Self> {
        let [signed, _algorithm, signature] = elements(certificate, Tag::Sequence)?[..] else { return None };
        let fields = elements(signed, Tag::Sequence)?;
        let first = usize::from(content(fields.first()?, VERSION).is_some());
        let [serial, _algorithm, _issuer, validity, subject, key, ref optional @ ..] = fields[first..] else {
            return None;
        };
        let mut extensions = Vec::new();
        if let Some(list) = optional.last().and_then(|field| content(field, EXTENSIONS)) {
            for extension in elements(list, Tag::Sequence)? {
                extensions.push(Entry::of(extension)?);
            }
        }
        Some(Self {
            signed,
            signature: bit_string_bytes(signature)?,
            key: key_from_spki(key)?,
            serial,
            validity,
            subject,
            extensions,
        })
    }

    pub(super) fn serial(&self) -> Option<&'a [u8]> {
        content(self.serial, Tag::Integer)
    }

    /// Returns the validity period, or `None` if a date is malformed or before 1970.
    pub(super) fn validity(&self) -> Option<Validity> {
        let [from, to] = elements(self.validity, Tag::Sequence)?[..] else { return None };
        let system_time = |time| SystemTime::UNIX_EPOCH.checked_add(unix_time(time)?);
        Some(Validity { not_before: system_time(from)?, not_after: system_time(to)? })
    }

    /// Returns the value of the first subject attribute with this object identifier.
    pub(super) fn attribute(&self, oid: &[u64]) -> Option<&'a str> {
        for set in elements(self.subject, Tag::Sequence)? {
            for attribute in elements(set, Tag::Set)? {
                match Entry::of(attribute) {
                    Some(found) if found.arcs().as_deref() == Some(oid) => return found.text(),
                    _ => {}
                }
            }
        }
        None
    }

    /// Returns the subject, in the form used as the issuer name of certificates signed with this key.
    pub(super) fn subject(&self) -> Option<DistinguishedName> {
        let mut name = DistinguishedName::new();
        for set in elements(self.subject, Tag::Sequence)? {
            let [attribute] = elements(set, Tag::Set)?[..] else { return None };
            let attribute = Entry::of(attribute)?;
            name.push(DnType::from_oid(&attribute.arcs()?), attribute.to_dn_value()?);
        }
        Some(name)
    }

    pub(super) fn key_identifier(&self) -> Option<&'a [u8]> {
        content(self.extension(&KEY_IDENTIFIER)?, Tag::OctetString)
    }

    pub(super) fn is_authority(&self) -> bool {
        let constraints = self.extension(&BASIC_CONSTRAINTS).and_then(|value| elements(value, Tag::Sequence));
        constraints.and_then(|all| bool::from_der(all.first()?).ok()).unwrap_or(false)
    }

    /// The maximum number of intermediate CAs below this CA, or `None` if there is no limit.
    pub(super) fn path_length(&self) -> Option<u8> {
        u8::from_der(elements(self.extension(&BASIC_CONSTRAINTS)?, Tag::Sequence)?.get(1)?).ok()
    }

    /// Whether the issuer has limited this CA to certain names or purposes.
    pub(super) fn is_constrained(&self) -> bool {
        [NAME_CONSTRAINTS, EXTENDED_KEY_USAGE].iter().any(|oid| self.extension(oid).is_some())
    }

    /// Whether the key usage allows signing certificates or revocation lists.
    ///
    /// An unparsable key usage counts as absent. This is safe, because webpki accepts an issuer only if its
    /// basic constraints mark it as a CA.
    pub(super) fn signs_certificates(&self) -> bool {
        let usage = self.extension(&KEY_USAGE).and_then(|value| SliceReader::new(value).ok());
        let Some(Ok(usage)) = usage.map(|mut reader| BitStringRef::decode(&mut reader)) else { return false };
        AUTHORITY_USAGE_BITS.into_iter().any(|bit| usage.get(bit) == Some(true))
    }

    fn extension(&self, oid: &ObjectIdentifier) -> Option<&'a [u8]> {
        Some(self.extensions.iter().find(|extension| extension.oid == oid.as_bytes())?.value)
    }
}

// === impl Validity ===

impl Validity {
    /// Whether half of the period has passed, or the period has not started.
    pub(super) fn is_half_over(&self, now: SystemTime) -> bool {
        let half = self.not_after.duration_since(self.not_before).unwrap_or_default() / 2;
        now < self.not_before || now > self.not_before + half
    }

    /// Whether at most a third of the period is left.
    pub(super) fn is_near_end(&self, now: SystemTime) -> bool {
        let third = self.not_after.duration_since(self.not_before).unwrap_or_default() / 3;
        now + third >= self.not_after
    }

    pub(super) fn of(certificate: &CertificateDer<'_>) -> Result<Self, CertificateRefused> {
        CertificateFields::of(certificate)
            .and_then(|fields| fields.validity())
            .ok_or(CertificateRefused::Malformed)
    }
}

// === impl Entry ===

impl<'a> Entry<'a> {
    fn of(bytes: &'a [u8]) -> Option<Self> {
        let mut reader = SliceReader::new(content(bytes, Tag::Sequence)?).ok()?;
        let oid = content(reader.tlv_bytes().ok()?, Tag::ObjectIdentifier)?;
        // An extension may have a `critical` flag before its value.
        if matches!(Tag::peek(&reader), Ok(Tag::Boolean)) {
            reader.tlv_bytes().ok()?;
        }
        let tag = match reader.read_byte().ok()? {
            UNIVERSAL_STRING => None,
            byte => Some(Tag::from_der(&[byte]).ok()?),
        };
        let length = Length::decode(&mut reader).ok()?;
        let value = reader.read_slice(length).ok()?;
        reader.is_finished().then_some(Self { oid, tag, value })
    }

    /// Decodes the arcs of the object identifier (X.690, section 8.19). `der` only handles short identifiers
    /// with 32-bit arcs.
    fn arcs(&self) -> Option<Vec<u64>> {
        let mut arcs = Vec::new();
        for bytes in self.oid.split_inclusive(|byte| *byte < 0x80) {
            let is_padded = bytes.first() == Some(&0x80);
            if is_padded || bytes.len() > ARC_BYTES_MAX || *bytes.last()? >= 0x80 {
                return None;
            }
            let number = bytes.iter().fold(0_u64, |number, byte| (number << 7) | u64::from(*byte & 0x7F));
            if arcs.is_empty() {
                // The first two arcs are encoded as one number.
                let first = (number / 40).min(2);
                arcs.extend([first, number - 40 * first]);
            } else {
                arcs.push(number);
            }
        }
        (!arcs.is_empty()).then_some(arcs)
    }

    fn text(&self) -> Option<&'a str> {
        let string_tags = [Tag::Utf8String, Tag::PrintableString, Tag::Ia5String, Tag::NumericString];
        str::from_utf8(self.value).ok().filter(|_| self.tag.is_some_and(|tag| string_tags.contains(&tag)))
    }

    fn to_dn_value(&self) -> Option<DnValue> {
        let bytes = self.value;
        let Some(tag) = self.tag else {
            return UniversalString::from_utf32be(bytes.to_vec()).ok().map(DnValue::UniversalString);
        };
        let text = str::from_utf8(bytes).ok();
        Some(match tag {
            Tag::Utf8String => DnValue::Utf8String(text?.to_owned()),
            Tag::PrintableString => DnValue::PrintableString(text?.try_into().ok()?),
            Tag::Ia5String => DnValue::Ia5String(text?.try_into().ok()?),
            Tag::TeletexString => DnValue::TeletexString(text?.try_into().ok()?),
            Tag::BmpString => DnValue::BmpString(BmpString::from_utf16be(bytes.to_vec()).ok()?),
            _ => return None,
        })
    }
}

// === impl CertifiableKey ===

impl CertifiableKey {
    /// Parses a member's key from a DER `SubjectPublicKeyInfo`.
    pub(super) fn of(info: &[u8]) -> Result<Self, IdentityError> {
        Self::parse_with(MEMBER_KEY_ALGORITHMS, info)
    }

    /// Parses a CA key, which another tool may have generated.
    pub(super) fn of_authority(info: &[u8]) -> Result<Self, IdentityError> {
        Self::of(info).or_else(|_unsupported| Self::parse_with(AUTHORITY_KEY_ALGORITHMS, info))
    }

    fn parse_with(algorithms: &[&'static SignatureAlgorithm], info: &[u8]) -> Result<Self, IdentityError> {
        let key = key_from_spki(info).ok_or(IdentityError::UnsupportedKey)?;
        for &algorithm in algorithms {
            let key = Self { algorithm, key: key.to_vec() };
            if key.subject_public_key_info() == info {
                return Ok(key);
            }
        }
        Err(IdentityError::UnsupportedKey)
    }
}

impl PublicKeyData for CertifiableKey {
    fn der_bytes(&self) -> &[u8] {
        &self.key
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.algorithm
    }
}

// === DER values ===

/// Returns the contents of `value` if it has this tag.
fn content(value: &[u8], tag: Tag) -> Option<&[u8]> {
    let value = AnyRef::from_der(value).ok()?;
    (value.tag() == tag).then_some(value.value())
}

/// The values in a sequence or a set, each with its tag and length.
fn elements(value: &[u8], tag: Tag) -> Option<Vec<&[u8]>> {
    let (mut reader, mut elements) = (SliceReader::new(content(value, tag)?).ok()?, Vec::new());
    while !reader.is_finished() {
        elements.push(reader.tlv_bytes().ok()?);
    }
    Some(elements)
}

fn bit_string_bytes(value: &[u8]) -> Option<&[u8]> {
    Some(BitStringRef::from_der(value).ok()?.raw_bytes())
}

/// The key in a `SubjectPublicKeyInfo`.
fn key_from_spki(info: &[u8]) -> Option<&[u8]> {
    let [_algorithm, key] = elements(info, Tag::Sequence)?[..] else { return None };
    bit_string_bytes(key)
}

/// Converts a certificate time to Unix time. The year has two digits until 2049, and four after that.
fn unix_time(time: &[u8]) -> Option<Duration> {
    match UtcTime::from_der(time) {
        Ok(time) => Some(time.to_unix_duration()),
        Err(_other) => Some(GeneralizedTime::from_der(time).ok()?.to_unix_duration()),
    }
}

#[cfg(test)]
mod tests;
