//! A CA's record of the certificates that it has issued.
//!
//! `issued/NAME.ID.pem` in the CA directory is the latest certificate for one name and key. `issued-since`
//! has the Unix time in seconds at which recording began, or 0 if it began with the CA.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use rustls_pki_types::CertificateDer;

use super::{
    Authority, CLOCK_SKEW, IdentityError, PeerIdentity, RevocationList, Role,
    error::check_name,
    fields::{CertificateFields, Validity},
    files,
    lineage::IssuingHost,
    pem,
    refused::unix,
    trust::{Trust, authority_id, is_signed_authority},
};
use crate::NodeId;

const RECORDS_DIR: &str = "issued";
const SINCE_FILE: &str = "issued-since";
/// How long a CA keeps the record of a certificate after its expiry.
const RECORD_RETENTION: Duration = Duration::from_hours(24 * 365);

/// The certificates that a CA has issued, from [`Authority::records`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct IssueRecords {
    /// The latest certificate for each name and key, sorted by name.
    pub certificates: Vec<IssueRecord>,
    /// Certificates from before this time may be missing, because older versions of qmesh kept no records.
    /// `None` if the records began with the CA.
    pub since: Option<SystemTime>,
}

/// The latest chain that a CA has issued for one name and key, from [`Authority::recorded_chain`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecordedChain {
    /// The DER-encoded certificates, beginning with the owner's.
    pub certificates: Vec<Vec<u8>>,
    /// When the owner's certificate was issued, if its record shows that it was valid at once. If that time is
    /// in the future, the CA's clock was ahead. Certificates of cc31c7e8 do not state this themselves.
    pub start: Option<SystemTime>,
}

/// A certificate that a CA has issued.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct IssueRecord {
    /// The name of the owner.
    pub name: String,
    /// The role of the owner.
    pub role: Role,
    /// Whether the certificate belongs to the owner's [intermediate CA](Authority::delegate).
    pub is_authority: bool,
    /// The id of the certified key.
    pub id: NodeId,
    /// The node whose intermediate CA issued the certificate, or `None` for the root CA.
    pub issuing_host: Option<String>,
    /// The key id of the certificate's root CA, or `None` if that root is no longer trusted.
    pub authority: Option<NodeId>,
    /// The expiry time of the certificate.
    pub expires_at: SystemTime,
    /// Whether the certificate is revoked, according to the lists that this CA has.
    pub is_revoked: bool,
}

impl Authority {
    /// Lists the certificates that this CA has issued, until a year after their expiry. An in-memory CA has
    /// no records. Certificates for temporary keys, which commands on the CA's host use, are not recorded.
    ///
    /// # Errors
    /// A file cannot be read, or is corrupt.
    pub fn records(&self) -> Result<IssueRecords, IdentityError> {
        let mut records = IssueRecords { certificates: Vec::new(), since: Some(SystemTime::now()) };
        let Some(dir) = self.dir() else { return Ok(records) };
        let since = files::read_damaged_as_empty(&dir.join(SINCE_FILE))?
            .and_then(|since| since.trim().parse::<u32>().ok());
        if let Some(secs) = since {
            records.since = (secs > 0).then(|| SystemTime::UNIX_EPOCH + Duration::from_secs(secs.into()));
        }
        let (trust, lists) = (Trust::new(self.mesh(), self.roots())?, self.lists()?);
        for path in record_files(&dir.join(RECORDS_DIR))? {
            // Another process may have removed the file.
            let Some(text) = files::read_damaged_as_empty(&path)? else { continue };
            let record = self.parse_record(&pem::certificates(&text), &trust, &lists).ok_or_else(|| {
                let source =
                    io::Error::new(io::ErrorKind::InvalidData, "not a certificate: delete this file");
                IdentityError::File { path, source }
            })?;
            records.certificates.push(record);
        }
        records.certificates.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
        Ok(records)
    }

    /// Returns the latest chain that this CA has issued for the name and key of a DER-encoded certificate.
    ///
    /// # Errors
    /// The certificate is malformed, or its record cannot be read.
    pub fn recorded_chain(&self, certificate: &[u8]) -> Result<Option<RecordedChain>, IdentityError> {
        let Some(dir) = self.dir() else { return Ok(None) };
        let owner = PeerIdentity::claimed_by(&CertificateDer::from(certificate))?;
        check_name(owner.name())?;
        let path = dir.join(RECORDS_DIR).join(record_name(owner.name(), owner.id()));
        let Some((text, written)) = files::read_with_modification_time(&path)? else { return Ok(None) };
        let chain = pem::certificates(&text);
        let Some(leaf) = chain.first() else { return Ok(None) };
        // A later time is that of a copy.
        let not_before = Validity::of(leaf)?.not_before;
        let start = (not_before..not_before + 2 * CLOCK_SKEW).contains(&written).then_some(written);
        Ok(Some(RecordedChain { certificates: chain.iter().map(|der| der.to_vec()).collect(), start }))
    }

    /// Records a certificate. A failure is only logged, so that a CA on read-only media can issue.
    pub(super) fn record(&self, name: &str, id: NodeId, certificate_pem: &str) {
        let Some(dir) = self.dir() else { return };
        if let Err(error) = write_record(dir, &record_name(name, id), certificate_pem) {
            tracing::warn!(target: "qmesh::transport", %error, "`qmesh ca list` will not show the certificate of {name}");
        }
    }

    fn parse_record(
        &self,
        chain: &[CertificateDer<'static>],
        trust: &Trust,
        lists: &[RevocationList],
    ) -> Option<IssueRecord> {
        let own = chain.first()?;
        let fields = CertificateFields::of(own)?;
        let (id, expires_at, is_authority) =
            (authority_id(own)?, fields.validity()?.not_after, fields.is_authority());
        let issuing_host = chain.get(1).and_then(IssuingHost::named_by).map(|host| host.name);
        let is_revoked_since =
            |role, name: &str, number| lists.iter().any(|list| list.revokes_since(role, name, number));
        let (name, role, authority, is_revoked) = if is_authority {
            let IssuingHost { name, issued_under } = IssuingHost::named_by(own)?;
            let root = self.roots().iter().find(|root| is_signed_authority(own, root));
            let is_revoked = is_revoked_since(Role::Node, &name, issued_under);
            (name, Role::Node, root.and_then(authority_id), is_revoked)
        } else {
            // A certificate of a retired root cannot be verified, and has no `authority`.
            let verified = trust.verify_at_end(chain, unix(expires_at));
            let peer = verified.or_else(|_untrusted| PeerIdentity::claimed_by(own)).ok()?;
            let is_revoked = is_revoked_since(peer.role(), peer.name(), peer.issued_under())
                || lists.iter().any(|list| list.revokes(&peer));
            (peer.name().to_owned(), peer.role(), peer.verified_chain().authority, is_revoked)
        };
        Some(IssueRecord { name, role, is_authority, id, issuing_host, authority, expires_at, is_revoked })
    }
}

/// Marks the records of a new CA in `dir` as complete.
pub(super) fn begin(dir: &Path) -> Result<(), IdentityError> {
    files::write(&dir.join(SINCE_FILE), "0\n")
}

fn record_name(name: &str, id: NodeId) -> String {
    format!("{name}.{id}.pem")
}

fn write_record(dir: &Path, file: &str, certificate_pem: &str) -> Result<(), IdentityError> {
    let (records, since, now) = (dir.join(RECORDS_DIR), dir.join(SINCE_FILE), SystemTime::now());
    let _lock = files::lock(&records)?;
    if files::read_damaged_as_empty(&since)?.is_none() {
        files::write(&since, &format!("{}\n", unix(now).as_secs()))?;
    }
    let path = records.join(file);
    let is_new = !path.exists();
    files::write(&path, certificate_pem)?;
    if is_new { remove_outdated(&records, now) } else { Ok(()) }
}

/// Removes the records that are past [`RECORD_RETENTION`].
fn remove_outdated(records: &Path, now: SystemTime) -> Result<(), IdentityError> {
    let is_outdated = |time: SystemTime| time + RECORD_RETENTION < now;
    for path in record_files(records)? {
        // Parse only old files: a certificate is written before it expires.
        if fs::metadata(&path).and_then(|file| file.modified()).is_ok_and(is_outdated) {
            let chain = pem::certificates(&files::read_damaged_as_empty(&path)?.unwrap_or_default());
            let validity = chain.first().and_then(|own| Validity::of(own).ok());
            if validity.is_some_and(|validity| is_outdated(validity.not_after)) {
                files::remove(&path)?;
            }
        }
    }
    Ok(())
}

fn record_files(records: &Path) -> Result<Vec<PathBuf>, IdentityError> {
    let paths = fs::read_dir(records).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<PathBuf> = match paths {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        paths => paths.map_err(|source| IdentityError::File { path: records.to_owned(), source })?,
    };
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "pem"));
    Ok(paths)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Identity, IssueOptions};

    fn summary(authority: &Authority) -> Vec<String> {
        let line = |record: IssueRecord| {
            let kind = if record.is_authority { "authority".to_owned() } else { record.role.to_string() };
            let host = record.issuing_host.unwrap_or_else(|| "root".to_owned());
            format!("{kind} {} by {host}{}", record.name, if record.is_revoked { ", revoked" } else { "" })
        };
        authority.records().unwrap().certificates.into_iter().map(line).collect()
    }

    #[test]
    fn a_record_tells_a_fast_clock_from_a_postdated_certificate() {
        let dir = tempfile::tempdir().unwrap();
        let root = Authority::init(dir.path(), "home").unwrap();
        let mut options = IssueOptions::new("annex", Role::Node);
        options.not_before += Duration::from_hours(24);
        let issued = root.issue_with(&options).unwrap().credentials().unwrap();
        let certificate = &issued.certificate_chain()[0];
        let recorded_start = || root.recorded_chain(certificate).unwrap().unwrap().start;
        assert_eq!(recorded_start(), None);

        let path = dir.path().join(RECORDS_DIR).join(record_name("annex", issued.id()));
        for (minutes, is_original) in [(5, true), (60, false)] {
            let written = issued.begins_at() + Duration::from_mins(minutes);
            fs::File::options().write(true).open(&path).unwrap().set_modified(written).unwrap();
            assert_eq!(recorded_start(), is_original.then_some(written));
        }
    }

    #[test]
    fn each_stored_key_has_one_record_with_its_issuer_and_revocation() {
        let dir = tempfile::tempdir().unwrap();
        let root = Authority::init(&dir.path().join("authority"), "home").unwrap();
        let host = Identity::open(dir.path()).unwrap();
        host.credentials("cellar").unwrap();
        host.client_credentials("cli").unwrap();
        let key = Some(root.issue("ops", Role::Client).unwrap().key().clone());
        root.issue_with(&IssueOptions { key, ..IssueOptions::new("ops", Role::Client) }).unwrap();
        let attic = root.delegate("attic", &dir.path().join("attic")).unwrap();
        attic.issue("loft", Role::Node).unwrap();
        attic.take_revocations(&root.revoke("attic", Role::Node).unwrap()).unwrap();
        assert_eq!(
            summary(&root),
            ["authority attic by root, revoked", "node cellar by root", "client ops by root"]
        );
        assert_eq!(summary(&attic), ["node loft by attic, revoked"]);
        assert_eq!((root.records().unwrap().since, attic.records().unwrap().since), (None, None));
    }

    #[test]
    fn the_records_of_an_older_directory_state_when_they_began() {
        let dir = tempfile::tempdir().unwrap();
        let root = Authority::init(dir.path(), "home").unwrap();
        fs::remove_file(dir.path().join(SINCE_FILE)).unwrap();
        let before = SystemTime::now() - Duration::from_secs(1);
        assert!(root.records().unwrap().since > Some(before));
        root.issue("attic", Role::Node).unwrap();
        let since = root.records().unwrap().since;
        assert!(since > Some(before) && since == root.records().unwrap().since);
    }

    #[test]
    fn a_record_is_removed_a_year_after_the_expiry() {
        let dir = tempfile::tempdir().unwrap();
        let root = Authority::init(dir.path(), "home").unwrap();
        root.issue("short", Role::Node).unwrap();
        let not_after = SystemTime::now() + 2 * RECORD_RETENTION;
        root.issue_with(&IssueOptions { not_after, ..IssueOptions::new("long", Role::Node) }).unwrap();
        remove_outdated(&dir.path().join(RECORDS_DIR), not_after).unwrap();
        assert_eq!(summary(&root), ["node long by root"]);
    }
}
