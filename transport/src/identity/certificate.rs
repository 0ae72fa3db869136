//! The template for the certificates that a CA signs.

use std::time::SystemTime;

use rcgen::{CertificateParams, DistinguishedName, DnType, SanType, SerialNumber};
use time::OffsetDateTime;

use super::{
    IdentityError,
    fields::{CertificateFields, Validity},
};

/// The longest common name that X.509 allows (RFC 5280, `ub-common-name`). Longer names are shortened.
const COMMON_NAME_CHARS_MAX: usize = 64;
/// Begins the serial number of a certificate that was not postdated. The other serial numbers begin with a
/// higher byte. Unlike an extension, this adds nothing to the size of gossip records.
const VALID_AT_ONCE: [u8; 4] = *b"=now";

/// Builds a certificate template for `subject`, whose SPIFFE id is `uri`. The subject is only a
/// human-readable label, and is truncated to the length that X.509 allows.
pub(super) fn template(
    subject: &str,
    uri: &str,
    validity: Validity,
) -> Result<CertificateParams, IdentityError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    // Names are ASCII, so they can be truncated at any byte. The URI contains the full name.
    params
        .distinguished_name
        .push(DnType::CommonName, &subject[..subject.floor_char_boundary(COMMON_NAME_CHARS_MAX)]);
    params.subject_alt_names = vec![SanType::URI(uri.try_into()?)];
    // Use a random serial number: the default is derived from the key, so it would repeat on renewal. The top
    // bit is 0 because the number must not be negative. The next bit is 1 so that all serial numbers have the
    // same length.
    let serial = rand::random::<u128>() >> 1 | 1 << 126;
    params.serial_number = Some(SerialNumber::from_slice(&serial.to_be_bytes()));
    params.not_before = date(validity.not_before)?;
    params.not_after = date(validity.not_after)?;
    if params.not_before >= params.not_after {
        return Err(IdentityError::Validity);
    }
    Ok(params)
}

/// Records that the certificate is valid from the moment in which it is issued, by the CA's clock.
pub(super) fn mark_valid_at_once(params: &mut CertificateParams) {
    let serial = [&VALID_AT_ONCE[..], &rand::random::<[u8; 12]>()].concat();
    params.serial_number = Some(serial.into());
}

/// When a certificate began that was [valid at once](mark_valid_at_once). If that is in the future, the CA's
/// clock was ahead.
pub(super) fn began_at_once(certificate: &[u8]) -> Option<SystemTime> {
    let fields = CertificateFields::of(certificate)?;
    fields.serial()?.starts_with(&VALID_AT_ONCE).then_some(fields.validity()?.not_before)
}

fn date(time: SystemTime) -> Result<OffsetDateTime, IdentityError> {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).map_err(|_before| IdentityError::Validity)?;
    let secs = i64::try_from(since.as_secs()).map_err(|_beyond| IdentityError::Validity)?;
    OffsetDateTime::from_unix_timestamp(secs).map_err(|_beyond| IdentityError::Validity)
}
