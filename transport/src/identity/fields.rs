//! Reads the fields of a certificate (RFC 5280, section 4.1) that webpki does not show.
//!
//! This module verifies nothing: webpki does. The crate `der` decodes all bytes, and this module only
//! knows the order of the fields. A library for all of X.509 would add a tenth to the build of a small
//! program.

use std::time::{Duration, SystemTime};

use der::{
    Decode as _, Reader as _, SliceReader, Tag, TagNumber, Tagged as _,
    asn1::{AnyRef, BitStringRef, GeneralizedTime, ObjectIdentifier, UtcTime},
};
use rcgen::{
    DistinguishedName, DnType, DnValue, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ED25519,
    PublicKeyData, SignatureAlgorithm, string::BmpString,
};

use super::{IdentityError, credentials::Validity};

const VERSION: Tag = Tag::ContextSpecific { constructed: true, number: TagNumber(0) };
const EXTENSIONS: Tag = Tag::ContextSpecific { constructed: true, number: TagNumber(3) };

const KEY_IDENTIFIER: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.14");
const KEY_USAGE: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.15");
const BASIC_CONSTRAINTS: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.19");

/// `keyCertSign` and `cRLSign`, in the first byte of a key's usage.
const USAGES_OF_AUTHORITIES: u8 = 0b0000_0110;

/// The fields of a certificate, as parts of its bytes.
pub(super) struct CertificateFields<'a> {
    /// The bytes that the issuer has signed.
    pub(super) signed: &'a [u8],
    pub(super) signature: &'a [u8],
    /// The public key, without the name of its algorithm.
    pub(super) key: &'a [u8],
    validity: &'a [u8],
    subject: &'a [u8],
    extensions: Vec<Entry<'a>>,
}

/// An extension, or an attribute of the subject.
struct Entry<'a> {
    /// The object identifier, without tag and length.
    kind: &'a [u8],
    value: AnyRef<'a>,
}

/// A public key for which an authority can issue a certificate.
pub(super) struct CertifiableKey {
    algorithm: &'static SignatureAlgorithm,
    key: Vec<u8>,
}

impl<'a> CertificateFields<'a> {
    /// Finds the fields. Returns `None` if the bytes are no certificate.
    pub(super) fn of(certificate: &'a [u8]) -> Option<Self> {
        let [signed, _algorithm, signature] = parts(certificate, Tag::Sequence)?[..] else { return None };
        let fields = parts(signed, Tag::Sequence)?;
        let first = usize::from(content(fields.first()?, VERSION).is_some());
        let [_serial, _algorithm, _issuer, validity, subject, key, ref optional @ ..] = fields[first..]
        else {
            return None;
        };
        let mut extensions = Vec::new();
        if let Some(list) = optional.last().and_then(|field| content(field, EXTENSIONS)) {
            for extension in parts(list, Tag::Sequence)? {
                extensions.push(Entry::of(extension)?);
            }
        }
        Some(Self { signed, signature: bits(signature)?, key: key_in(key)?, validity, subject, extensions })
    }

    /// When the certificate is valid. Returns `None` for dates before 1970, too.
    pub(super) fn validity(&self) -> Option<Validity> {
        let [from, to] = parts(self.validity, Tag::Sequence)?[..] else { return None };
        let moment = |time| SystemTime::UNIX_EPOCH.checked_add(since_1970(time)?);
        Some(Validity { not_before: moment(from)?, not_after: moment(to)? })
    }

    /// The text of the first attribute of this kind in the subject.
    pub(super) fn attribute(&self, kind: &[u64]) -> Option<&'a str> {
        for set in parts(self.subject, Tag::Sequence)? {
            for attribute in parts(set, Tag::Set)? {
                match Entry::of(attribute) {
                    Some(found) if found.numbers().as_deref() == Some(kind) => return found.text(),
                    _ => {}
                }
            }
        }
        None
    }

    /// The subject, as the certificates name it that this one's key signs.
    pub(super) fn subject(&self) -> Option<DistinguishedName> {
        let mut name = DistinguishedName::new();
        for set in parts(self.subject, Tag::Sequence)? {
            let [attribute] = parts(set, Tag::Set)?[..] else { return None };
            let attribute = Entry::of(attribute)?;
            name.push(DnType::from_oid(&attribute.numbers()?), attribute.as_name()?);
        }
        Some(name)
    }

    pub(super) fn key_identifier(&self) -> Option<&'a [u8]> {
        content(self.extension(&KEY_IDENTIFIER)?, Tag::OctetString)
    }

    pub(super) fn is_authority(&self) -> bool {
        let constraints = self.extension(&BASIC_CONSTRAINTS).and_then(|value| parts(value, Tag::Sequence));
        constraints.and_then(|all| bool::from_der(all.first()?).ok()).unwrap_or(false)
    }

    /// Whether the key may sign certificates or lists of them. An unreadable usage counts as such.
    pub(super) fn signs_certificates(&self) -> bool {
        let Some(usage) = self.extension(&KEY_USAGE) else { return false };
        bits(usage).is_none_or(|usage| usage.first().is_some_and(|first| first & USAGES_OF_AUTHORITIES != 0))
    }

    fn extension(&self, kind: &ObjectIdentifier) -> Option<&'a [u8]> {
        Some(self.extensions.iter().find(|extension| extension.kind == kind.as_bytes())?.value.value())
    }
}

// === impl Entry ===

impl<'a> Entry<'a> {
    fn of(bytes: &'a [u8]) -> Option<Self> {
        // Between the two, an extension may say that it is critical.
        let ([kind, value] | [kind, _, value]) = parts(bytes, Tag::Sequence)?[..] else { return None };
        Some(Self { kind: content(kind, Tag::ObjectIdentifier)?, value: AnyRef::from_der(value).ok()? })
    }

    /// The numbers of the object identifier.
    fn numbers(&self) -> Option<Vec<u64>> {
        Some(ObjectIdentifier::from_bytes(self.kind).ok()?.arcs().map(u64::from).collect())
    }

    fn text(&self) -> Option<&'a str> {
        let texts = [Tag::Utf8String, Tag::PrintableString, Tag::Ia5String, Tag::NumericString];
        str::from_utf8(self.value.value()).ok().filter(|_| texts.contains(&self.value.tag()))
    }

    fn as_name(&self) -> Option<DnValue> {
        let bytes = self.value.value();
        let text = str::from_utf8(bytes).ok();
        Some(match self.value.tag() {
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
    /// Reads a DER `SubjectPublicKeyInfo`.
    pub(super) fn of(info: &[u8]) -> Result<Self, IdentityError> {
        let key = key_in(info).ok_or(IdentityError::UnsupportedKey)?;
        for algorithm in [&PKCS_ED25519, &PKCS_ECDSA_P256_SHA256, &PKCS_ECDSA_P384_SHA384] {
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

// === values of DER ===

/// What a value with this tag contains.
fn content(value: &[u8], tag: Tag) -> Option<&[u8]> {
    let value = AnyRef::from_der(value).ok()?;
    (value.tag() == tag).then_some(value.value())
}

/// The values in a sequence or a set, each with its tag and length.
fn parts(value: &[u8], tag: Tag) -> Option<Vec<&[u8]>> {
    let (mut reader, mut parts) = (SliceReader::new(content(value, tag)?).ok()?, Vec::new());
    while !reader.is_finished() {
        parts.push(reader.tlv_bytes().ok()?);
    }
    Some(parts)
}

fn bits(value: &[u8]) -> Option<&[u8]> {
    Some(BitStringRef::from_der(value).ok()?.raw_bytes())
}

/// The key in a `SubjectPublicKeyInfo`.
fn key_in(info: &[u8]) -> Option<&[u8]> {
    let [_algorithm, key] = parts(info, Tag::Sequence)?[..] else { return None };
    bits(key)
}

/// A date has two digits for the year until 2049, and four after that.
fn since_1970(time: &[u8]) -> Option<Duration> {
    match UtcTime::from_der(time) {
        Ok(time) => Some(time.to_unix_duration()),
        Err(_other) => Some(GeneralizedTime::from_der(time).ok()?.to_unix_duration()),
    }
}

#[cfg(test)]
mod tests;
