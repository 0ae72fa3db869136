//! Reasons for rejecting a certificate.

use std::time::SystemTime;

use rustls_pki_types::UnixTime;
use time::OffsetDateTime;

use super::CLOCK_SKEW;

/// The reason for rejecting a peer's certificate. The message is for the operator, and is worded to follow
/// "refused it:".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CertificateRefused {
    /// The peer presented no certificate.
    #[error("it presented no certificate")]
    Missing,
    /// The certificate is not valid X.509.
    #[error("its certificate cannot be read")]
    Malformed,
    /// The certificate contains no SPIFFE id of a node or client, or more than one.
    #[error("its certificate names no node or client of a mesh (spiffe://<mesh>/node/<name>)")]
    Anonymous,
    /// The certificate belongs to another mesh.
    #[error("it belongs to mesh `{theirs}`, we belong to `{ours}`")]
    OtherMesh {
        /// The mesh named in the certificate.
        theirs: String,
        /// Our mesh.
        ours: String,
    },
    /// Our CA did not issue the certificate.
    #[error("its certificate does not come from our authority")]
    UnknownAuthority,
    /// The certificate has expired.
    #[error("its certificate expired at {}, and the time here is {}", utc(*not_after), utc(*now))]
    Expired {
        /// The last second in which the certificate was valid.
        not_after: UnixTime,
        /// The current time on the local clock.
        now: UnixTime,
    },
    /// The certificate is not valid yet.
    #[error(
        "its certificate is not valid yet, as the time here is {}: check both clocks, which differ by about {} or more",
        utc(*now), clock_difference(*not_before, *now)
    )]
    NotYetValid {
        /// The first second in which the certificate is valid.
        not_before: UnixTime,
        /// The current time on the local clock.
        now: UnixTime,
    },
    /// The CA has revoked the certificate.
    #[error("its certificate was revoked")]
    Revoked,
    /// The certificate was issued for another purpose.
    #[error("its certificate was not issued for talking to peers")]
    Purpose,
    /// We dialled a node, but the certificate belongs to a client.
    #[error("it is a client, and only a node can be dialled")]
    NotANode,
    /// The peer claims the id of an earlier key, and its proof is invalid or its key has claimed too many
    /// ids.
    #[error("it claims the id of an earlier key without a valid proof: restart it")]
    Succession,
}

/// Formats the minimum skew between our clock and the CA's clock, given a new certificate that is not valid
/// yet. The certificate was issued [`CLOCK_SKEW`] after `not_before`.
fn clock_difference(not_before: UnixTime, now: UnixTime) -> String {
    let secs = not_before.as_secs().saturating_sub(now.as_secs()).saturating_add(CLOCK_SKEW.as_secs());
    let (unit, name) = match secs {
        0..7200 => (60, "minutes"),
        7200..172_800 => (3600, "hours"),
        _ => (86400, "days"),
    };
    format!("{} {name}", (secs + unit / 2) / unit)
}

pub(super) fn unix(time: SystemTime) -> UnixTime {
    UnixTime::since_unix_epoch(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default())
}

pub(super) fn utc(time: UnixTime) -> String {
    let moment =
        i64::try_from(time.as_secs()).ok().and_then(|secs| OffsetDateTime::from_unix_timestamp(secs).ok());
    moment.map_or_else(
        || format!("Unix time {}", time.as_secs()),
        |t| format!("{} {:02}:{:02}:{:02} UTC", t.date(), t.hour(), t.minute(), t.second()),
    )
}
