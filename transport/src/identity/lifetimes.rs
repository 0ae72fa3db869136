//! Lifetimes of certificates and invitations.

use std::time::Duration;

/// The lifetime of a root CA certificate: ten years.
pub const AUTHORITY_LIFETIME: Duration = Duration::from_hours(24 * 3650);
/// The default lifetime of a node or client certificate: 90 days.
pub const CERTIFICATE_LIFETIME: Duration = Duration::from_hours(24 * 90);
/// How far certificates are backdated, so that peers whose clocks are behind accept them: 5 minutes.
pub const CLOCK_SKEW: Duration = Duration::from_secs(5 * 60);
/// The lifetime of an intermediate CA certificate: one year. Certificates that it issues expire with it.
pub const INTERMEDIATE_LIFETIME: Duration = Duration::from_hours(24 * 365);
/// The lifetime of an invitation: ten minutes.
pub const INVITATION_LIFETIME: Duration = Duration::from_mins(10);
/// The grace period in which an expired certificate can still be renewed for the same key: 30 days. A
/// computer that was off for weeks can therefore rejoin automatically. After that, the host needs an
/// invitation.
pub const RETURN_LIFETIME: Duration = Duration::from_hours(24 * 30);
