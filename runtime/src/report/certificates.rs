//! A node's report on the CAs that it trusts and the certificates that its CA has issued.

use qmesh_transport::{Authority, IdentityError, IssueRecord, IssueRecords};
use serde::{Deserialize, Serialize};

use crate::time::wall_clock::unix_secs;

/// A node's root CAs, and the records of its own CA. CAs are identified by the ids of their keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CertificateReport {
    /// The root CA of the node's own certificate.
    pub authority: Option<String>,
    /// The root CAs that the node trusts.
    pub trusted: Vec<String>,
    /// The CA with which the node issues certificates, if it has one.
    pub issuer: Option<IssuerReport>,
    /// The number of bytes by which the node's gossip record, which contains its chain, can still grow.
    pub spare_record_bytes: usize,
}

/// The certificates that one CA has issued.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct IssuerReport {
    /// The id of the CA's key.
    pub signer: String,
    /// Whether the CA belongs to a root that is being replaced.
    pub is_replaced: bool,
    /// Certificates from before this Unix time in seconds may be missing. `None` if none are.
    pub since: Option<u64>,
    /// The latest certificate for each name and key.
    pub issued: Vec<IssuedInfo>,
}

/// A certificate that a CA has issued.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct IssuedInfo {
    /// The name of the owner.
    pub name: String,
    /// `node`, `client`, or `authority` for the owner's intermediate CA.
    pub role: String,
    /// The id of the certified key.
    pub id: String,
    /// The node whose intermediate CA issued the certificate, or `None` for the root CA.
    pub issued_by: Option<String>,
    /// The certificate's root CA, or `None` if that root is no longer trusted.
    pub authority: Option<String>,
    /// The expiry, as Unix time in seconds.
    pub expires: u64,
    /// Whether the certificate is revoked.
    pub revoked: bool,
}

impl IssuerReport {
    /// Reads the records of a CA.
    ///
    /// # Errors
    /// See [`Authority::records`].
    pub fn of(authority: &Authority) -> Result<Self, IdentityError> {
        let IssueRecords { certificates, since, .. } = authority.records()?;
        let issued = certificates.into_iter().map(IssuedInfo::of).collect();
        let (signer, is_replaced) = (authority.signer().to_string(), authority.is_replaced());
        Ok(Self { signer, is_replaced, since: since.map(unix_secs), issued })
    }
}

impl IssuedInfo {
    fn of(record: IssueRecord) -> Self {
        Self {
            name: record.name,
            role: if record.is_authority { "authority".to_owned() } else { record.role.to_string() },
            id: record.id.to_string(),
            issued_by: record.issuing_host,
            authority: record.authority.map(|id| id.to_string()),
            expires: unix_secs(record.expires_at),
            revoked: record.is_revoked,
        }
    }
}
