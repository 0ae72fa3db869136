//! The template for the certificates that a CA signs.

use std::time::SystemTime;

use rcgen::{CertificateParams, DistinguishedName, DnType, SanType, SerialNumber};
use time::OffsetDateTime;

use super::{IdentityError, fields::Validity};

/// The longest common name that X.509 allows (RFC 5280, `ub-common-name`). Longer names are shortened.
const COMMON_NAME_CHARS_MAX: usize = 64;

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

fn date(time: SystemTime) -> Result<OffsetDateTime, IdentityError> {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).map_err(|_before| IdentityError::Validity)?;
    let secs = i64::try_from(since.as_secs()).map_err(|_beyond| IdentityError::Validity)?;
    OffsetDateTime::from_unix_timestamp(secs).map_err(|_beyond| IdentityError::Validity)
}
