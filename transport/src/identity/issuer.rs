//! Issues certificates to invited hosts, and renews the certificates of members. Private keys stay with their
//! owners.
//!
//! Each invitation is stored in the CA directory as `invitations/<id>`. The file holds the token, the
//! sequence number of the revocation list when the invitation was created, and the id of the first key that
//! used it. A token with programs has one such file for each of its names.

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use data_encoding::HEXLOWER;

use super::{
    Authority, CERTIFICATE_LIFETIME, INVITATION_LIFETIME, IdentityError, Invitation, IssueOptions,
    JoinRequest, PeerIdentity, Role,
    error::check_name,
    fields::{CertifiableKey, Validity},
    files,
    invitation::{check_programs, fingerprint},
    lineage::IssuerLineage,
};
use crate::{Address, NodeId};

/// Issues certificates and invitations with a CA stored in a directory. Cheap to clone; `Debug` does not show
/// the key.
#[derive(Clone, Debug)]
pub struct Issuer {
    authority: Authority,
    /// The directory that holds one file per invitation.
    invitations: PathBuf,
}

/// A certificate issued for a key that stays with its owner.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Certified {
    /// The name of the owner.
    pub name: String,
    /// The role of the owner.
    pub role: Role,
    /// The certificate as PEM, followed by any intermediate certificates.
    pub certificate: String,
}

/// The reason why a joining host was denied a certificate.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AdmitError {
    /// This issuer did not create the invitation. Another issuer may have.
    #[error(
        "no authority in the mesh knows this token: create one with `qmesh ca invite NAME` on a host that runs a node"
    )]
    Unknown,
    /// The invitation has expired.
    #[error("the token for `{0}` has expired: create a new one with `qmesh ca invite {0}`")]
    Expired(String),
    /// The invitation was already used with another key.
    #[error(
        "another host has used the token for `{0}`: create one for this host with `qmesh ca invite NAME`; \
         if that use was not expected, revoke `{0}` with `qmesh ca revoke {0}`"
    )]
    Taken(String),
    /// The invited name was revoked after the invitation was created.
    #[error("`{0}` was revoked after this token was created: create a new one with `qmesh ca invite {0}`")]
    Revoked(String),
    /// The certificate could not be issued.
    #[error(transparent)]
    Identity(#[from] IdentityError),
}

impl Issuer {
    /// Opens the CA in `dir`, the `authority` subdirectory of a data directory.
    ///
    /// # Errors
    /// See [`Authority::open`].
    pub fn open(dir: &Path) -> Result<Self, IdentityError> {
        Ok(Self { authority: Authority::open(dir)?, invitations: dir.join("invitations") })
    }

    /// The signing CA, as loaded when the issuer was opened.
    #[must_use]
    pub const fn authority(&self) -> &Authority {
        &self.authority
    }

    /// Whether this issuer should renew the peer's certificate. It renews certificates from its own CA at any
    /// time. It renews certificates from another CA only in the last third of their lifetime, because that CA
    /// has then evidently failed to renew them. A certificate depends on every CA that has renewed it, so
    /// this rule normally keeps the revocation of a host from affecting members that other hosts admitted.
    #[must_use]
    pub fn renews(&self, peer: &PeerIdentity, now: SystemTime) -> bool {
        let authority = self.authority.current();
        let owner = authority.owner();
        let replaced_root = authority.replacement().map(|replacement| replacement.predecessor);
        peer.signer().is_some_and(|signer| signer == authority.signer() || Some(signer) == replaced_root)
            // Also renew if the same host issued the certificate, and has since replaced its CA key.
            || owner.is_some() && owner == peer.signing_host()
            || Validity::of(peer.certificate()).is_ok_and(|validity| {
                // The CA of a certificate that is dated ahead may not be valid yet either.
                validity.is_near_end(now) || now < validity.not_before && authority.intermediate().is_none()
            })
    }

    /// Creates an invitation for a new node or client, valid for [`INVITATION_LIFETIME`]. `addresses` lists
    /// up to eight nodes for the joining host to contact. The invitation is stored in this issuer's
    /// directory, so some node of the mesh must use that directory. That node need not be listed in
    /// `addresses`.
    ///
    /// # Errors
    /// [`IdentityError::Name`] if `name` is not valid.
    pub fn invite(
        &self,
        name: &str,
        role: Role,
        addresses: Vec<Address>,
    ) -> Result<Invitation, IdentityError> {
        self.create_invitation(name, role, &[], addresses)
    }

    /// Like [`invite`](Self::invite) for the node `host`, but the token also yields a certificate for the node
    /// `PROGRAM.HOST` of each program, and for no other name. Revoking `host` revokes them all.
    ///
    /// # Errors
    /// [`IdentityError::Name`] if one of these names is not valid, or [`IdentityError::Programs`].
    pub fn invite_with_programs(
        &self,
        host: &str,
        programs: &[String],
        addresses: Vec<Address>,
    ) -> Result<Invitation, IdentityError> {
        self.create_invitation(host, Role::Node, programs, addresses)
    }

    fn create_invitation(
        &self,
        name: &str,
        role: Role,
        programs: &[String],
        addresses: Vec<Address>,
    ) -> Result<Invitation, IdentityError> {
        check_name(name)?;
        check_programs(name, programs)?;
        let authority = self.authority.current();
        if authority.has_expired(SystemTime::now()) {
            return Err(authority.expired_error());
        }
        // While the root is being replaced, every node's chain is valid under the old root.
        let root = authority.trusted_predecessor().unwrap_or_else(|| authority.trusted().certificate);
        let invitation = Invitation {
            name: name.to_owned(),
            role,
            mesh: self.authority.mesh().to_owned(),
            fingerprint: fingerprint(root),
            secret: rand::random(),
            expires: now_secs() + INVITATION_LIFETIME.as_secs(),
            programs: programs.to_vec(),
            addresses: Invitation::select_addresses(addresses),
        };
        let _lock = files::lock(&self.invitations)?;
        self.remove_expired();
        // Record the current revocation list number, so that `admit` can detect a later revocation.
        let line = format!("{} {}", invitation.token(), authority.number_for_certificates());
        // Each file has the whole token.
        for part in invitation.parts() {
            files::write(&self.path(part.id()), &line)?;
        }
        Ok(invitation)
    }

    /// Issues a certificate to an invited host. The invitation is bound to the first key that uses it, and
    /// that key may repeat the request until the invitation expires.
    ///
    /// # Errors
    /// [`AdmitError`] gives the reason, worded for the operator of the joining host.
    pub fn admit(&self, request: &JoinRequest) -> Result<Certified, AdmitError> {
        let path = self.path(request.invitation);
        // Check before locking: an unauthenticated request must not create files or take locks.
        if files::read_damaged_as_empty(&path)?.is_none() {
            return Err(AdmitError::Unknown);
        }
        let _lock = files::lock(&self.invitations)?;
        let contents = files::read_damaged_as_empty(&path)?.unwrap_or_default();
        let mut lines = contents.lines();
        let line = lines.next().unwrap_or_default();
        let (token, list_number) = line.split_once(' ').unwrap_or((line, "0"));
        let list_number = list_number.parse().unwrap_or(0);
        let invitation = token.parse::<Invitation>().map_err(|_unreadable| AdmitError::Unknown)?;
        // The proof must be for this file's part, since the file records that the part is used.
        let part = invitation.parts().find(|part| part.id() == request.invitation);
        let part = part.filter(|part| part.verify_request(request)).ok_or(AdmitError::Unknown)?;
        let (name, role) = (invitation.name(), invitation.role());
        if now_secs() >= invitation.expires {
            return Err(AdmitError::Expired(name.to_owned()));
        }
        // Check for a revocation since the invitation was created. Otherwise a revoked host could rejoin with
        // the same token.
        for owner in [name, part.name()] {
            if self.authority.current().has_revoked_since(role, owner, list_number)? {
                return Err(AdmitError::Revoked(owner.to_owned()));
            }
        }
        let key = NodeId::of_public_key(&request.public_key);
        match lines.next() {
            None => files::write(&path, &format!("{line}\n{key}\n"))?,
            Some(first) if first == key.to_string() => {}
            Some(_other) => return Err(AdmitError::Taken(name.to_owned())),
        }
        let mut options = IssueOptions::new(part.name(), role);
        if part.name() != name {
            options.lineage = IssuerLineage::of_program(name, list_number);
        }
        let certificate = self.certify(&options, &request.public_key)?;
        Ok(Certified { name: options.name, role, certificate })
    }

    /// Renews a peer's certificate for the same name, role and key. Revoking any CA that the old certificate
    /// depends on also revokes the new one.
    ///
    /// # Errors
    /// The peer was revoked, or is a client whose certificate has less than the default lifetime. This CA [is
    /// replaced](Authority::is_replaced) or is not valid yet, or the certificate could not be issued.
    pub fn renew(&self, peer: &PeerIdentity) -> Result<Certified, IdentityError> {
        let authority = self.authority.current();
        authority.check_not_replaced()?;
        // An unusable certificate would replace the record that a later renewal needs.
        if authority.is_dated_ahead(SystemTime::now()) {
            return Err(IdentityError::AuthorityNotYetValid);
        }
        if authority.has_revoked(peer)? {
            return Err(IdentityError::Revoked { role: peer.role(), name: peer.name().to_owned() });
        }
        if peer.role() == Role::Client && is_short_lived(peer)? {
            return Err(IdentityError::ShortLived(peer.name().to_owned()));
        }
        let certificate = self.certify(&IssueOptions::renewal_of(peer)?, &peer.public_key()?)?;
        Ok(Certified { name: peer.name().to_owned(), role: peer.role(), certificate })
    }

    fn certify(&self, options: &IssueOptions, public_key: &[u8]) -> Result<String, IdentityError> {
        self.authority.current().certify(options, &CertifiableKey::of(public_key)?)
    }

    fn path(&self, id: [u8; 16]) -> PathBuf {
        self.invitations.join(HEXLOWER.encode(&id))
    }

    /// Removes invitations that expired long ago. Recently expired ones are kept, so that the error can say
    /// that the token has expired.
    fn remove_expired(&self) {
        let day = Duration::from_hours(24);
        for entry in fs::read_dir(&self.invitations).into_iter().flatten().filter_map(Result::ok) {
            let is_old = entry.metadata().and_then(|file| file.modified()).is_ok_and(|modified_at| {
                modified_at.elapsed().is_ok_and(|age| age > day) && entry.file_name() != "lock"
            });
            if is_old {
                // If the removal fails, the next invitation retries it.
                drop(fs::remove_file(entry.path()));
            }
        }
    }
}

// === helpers ===

/// Whether the certificate was deliberately issued for less than the default lifetime, rather than cut short
/// by the expiry of its CA. Renewing it would turn temporary access into permanent access.
fn is_short_lived(peer: &PeerIdentity) -> Result<bool, IdentityError> {
    let Validity { not_before, not_after } = Validity::of(peer.certificate())?;
    let is_cut_short = peer.verified_chain().issuers_not_after.is_some_and(|end| end <= not_after);
    Ok(not_after < not_before + CERTIFICATE_LIFETIME && !is_cut_short)
}

fn now_secs() -> u64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::PrivateKey;

    #[test]
    fn a_token_expires_and_a_guessed_token_is_unknown() {
        let dir = tempfile::tempdir().unwrap();
        Authority::init(dir.path(), "home").unwrap();
        let issuer = Issuer::open(dir.path()).unwrap();
        let key = PrivateKey::generate().unwrap().public_key();
        let mut invitation = issuer.invite("attic", Role::Node, Vec::new()).unwrap();
        let mut guessed = invitation.request(&key);
        guessed.proof[0] ^= 1;
        assert!(matches!(issuer.admit(&guessed), Err(AdmitError::Unknown)));
        guessed.invitation[0] ^= 1;
        assert!(matches!(issuer.admit(&guessed), Err(AdmitError::Unknown)));
        issuer.admit(&invitation.request(&key)).unwrap();

        invitation.expires = now_secs();
        files::write(&issuer.path(invitation.id()), &invitation.token()).unwrap();
        let late = issuer.admit(&invitation.request(&key)).unwrap_err();
        assert_eq!(
            late.to_string(),
            "the token for `attic` has expired: create a new one with `qmesh ca invite attic`"
        );
    }

    #[test]
    fn each_part_of_a_token_admits_one_key_until_its_host_is_revoked() {
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::init(dir.path(), "home").unwrap();
        let issuer = Issuer::open(dir.path()).unwrap();
        let key = || PrivateKey::generate().unwrap().public_key();
        let programs = ["web", "jobs"].map(str::to_owned);
        let mut invitation = issuer.invite_with_programs("attic", &programs, Vec::new()).unwrap();
        invitation.programs.push("added".to_owned());
        let [_, web, jobs, added] = <[_; 4]>::try_from(Vec::from_iter(invitation.parts())).unwrap();

        assert_eq!(issuer.admit(&web.request(&key())).unwrap().name, "web.attic");
        assert!(
            matches!(issuer.admit(&web.request(&key())), Err(AdmitError::Taken(host)) if host == "attic")
        );
        assert!(matches!(issuer.admit(&added.request(&key())), Err(AdmitError::Unknown)));
        let crossed = JoinRequest { invitation: jobs.id(), ..web.request(&key()) };
        assert!(matches!(issuer.admit(&crossed), Err(AdmitError::Unknown)));
        authority.revoke("attic", Role::Node).unwrap();
        assert!(matches!(issuer.admit(&jobs.request(&key())), Err(AdmitError::Revoked(_))));
    }

    #[test]
    fn invalid_programs_are_refused_in_an_invitation_and_in_a_token() {
        let dir = tempfile::tempdir().unwrap();
        Authority::init(dir.path(), "home").unwrap();
        let issuer = Issuer::open(dir.path()).unwrap();
        let valid = issuer.invite("attic", Role::Node, Vec::new()).unwrap();
        for programs in [
            vec![String::new()],
            vec!["../web".to_owned()],
            vec!["w".repeat(60)],
            vec!["web".to_owned(); 2],
            (0..33).map(|copy| format!("web.{copy}")).collect(),
        ] {
            issuer.invite_with_programs("attic", &programs, Vec::new()).unwrap_err();
            Invitation { programs, ..valid.clone() }.token().parse::<Invitation>().unwrap_err();
        }
    }

    #[test]
    fn an_unknown_address_scheme_in_a_token_is_skipped() {
        let dir = tempfile::tempdir().unwrap();
        Authority::init(dir.path(), "home").unwrap();
        let issuer = Issuer::open(dir.path()).unwrap();
        let [quic, memory] = ["quic://10.0.0.5:4433", "memory://cellar"].map(|text| text.parse().unwrap());
        let invitation = issuer.invite("attic", Role::Node, vec![memory, Address::clone(&quic)]).unwrap();
        assert_eq!(invitation.addresses(), [quic]);
        let token = invitation.token();
        let content = data_encoding::BASE64URL_NOPAD.decode(&token.as_bytes()["qmesh_".len()..]).unwrap();
        let newer = [&content[..content.len() - 4], b"\x0dpigeon://loft"].concat();
        assert_eq!(Invitation::from_content(&newer), Some(invitation));
    }

    #[test]
    fn no_debug_output_shows_the_secret_of_an_invitation() {
        let dir = tempfile::tempdir().unwrap();
        Authority::init(dir.path(), "home").unwrap();
        let issuer = Issuer::open(dir.path()).unwrap();
        let invitation = issuer.invite("attic", Role::Node, Vec::new()).unwrap();
        let debug_output = format!("{invitation:?} {issuer:?}");
        assert!(debug_output.contains("attic"));
        let secret = invitation.secret.map(|byte| byte.to_string()).join(", ");
        assert!(
            !debug_output.contains(&secret) && !debug_output.contains(&invitation.token()),
            "{debug_output}"
        );
    }
}
