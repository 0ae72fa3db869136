//! How long certificates are valid.

use std::time::Duration;

/// How long the certificate of an authority is valid: ten years.
pub const AUTHORITY_LIFETIME: Duration = Duration::from_hours(24 * 3650);
/// How long the certificate of a node or client is valid by default: 90 days.
pub const CERTIFICATE_LIFETIME: Duration = Duration::from_hours(24 * 90);
/// Certificates are valid from this long before they are issued, so that peers whose clocks are
/// behind accept them: 5 minutes.
pub const CLOCK_SKEW: Duration = Duration::from_secs(5 * 60);
/// How long the certificate of an authority below the root is valid: one year. Certificates that it issues
/// expire with it.
pub const INTERMEDIATE_LIFETIME: Duration = Duration::from_hours(24 * 365);
/// How long a new host may use an invitation: ten minutes.
pub const INVITATION_LIFETIME: Duration = Duration::from_mins(10);
/// How long after its end a certificate can still be replaced by a new one for the same key: 30 days. So a
/// computer that was off for weeks comes back by itself. After that, the host needs an invitation.
pub const RETURN_LIFETIME: Duration = Duration::from_hours(24 * 30);
