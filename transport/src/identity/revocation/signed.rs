//! The text format of what a root CA signs: revocation lists, policies and grants.
//!
//! ```text
//! TITLE
//! mesh prod
//! authority 6mrhyw…                 the id of the authority's key
//! number 1766419200123              the sequence number
//! …                                 the content
//! replaces …                        only from a root that has replaced another
//! signature mKq0…                   by the authority's key, over all lines above; base64
//! ```
//!
//! The title is signed too, so one kind of text cannot pass for another.

use std::str::Lines;

use data_encoding::BASE64_NOPAD;
use rustls_pki_types::CertificateDer;

use super::RevocationError;
use crate::{
    NodeId,
    identity::{
        peer::is_signed_by,
        replacement::{Replacement, find_root},
        trust::authority_id,
    },
};

pub(super) const SIGNATURE: &str = "signature ";

/// The CA that signs a text.
pub(in crate::identity) struct Signer<'a> {
    pub(in crate::identity) mesh: &'a str,
    pub(in crate::identity) authority: NodeId,
    pub(in crate::identity) replacement: Option<Replacement>,
}

/// A text with a valid signature.
pub(in crate::identity) struct Verified<'a> {
    pub(in crate::identity) authority: NodeId,
    pub(in crate::identity) number: u64,
    pub(in crate::identity) replacement: Option<Replacement>,
    /// The lines between the number and the signature.
    pub(in crate::identity) lines: Lines<'a>,
}

impl Signer<'_> {
    /// Builds a signed text. Each line of `content` ends with a line feed. `sign` signs with the CA's key.
    pub(in crate::identity) fn sign<E>(
        &self,
        title: &str,
        number: u64,
        content: &str,
        sign: impl FnOnce(&[u8]) -> Result<Vec<u8>, E>,
    ) -> Result<String, E> {
        let Self { mesh, authority, replacement } = self;
        let replacement = replacement.as_ref().map(|line| format!("{line}\n")).unwrap_or_default();
        let text =
            format!("{title}\nmesh {mesh}\nauthority {authority}\nnumber {number}\n{content}{replacement}");
        let signature = BASE64_NOPAD.encode(&sign(text.as_bytes())?);
        Ok(format!("{text}{SIGNATURE}{signature}\n"))
    }
}

/// Verifies a text's signature against the given CA certificates, or against a root that one of them has made
/// its successor.
pub(in crate::identity) fn verify<'a>(
    title: &str,
    text: &'a str,
    mesh: &str,
    authorities: &[CertificateDer<'static>],
) -> Result<Verified<'a>, RevocationError> {
    let (signed, signature) = text
        .rfind(SIGNATURE)
        .filter(|at| text[..*at].ends_with('\n'))
        .map(|at| (&text[..at], text[at + SIGNATURE.len()..].trim_end()))
        .ok_or(RevocationError::Malformed)?;
    let mut lines = signed.lines();
    let has_title = lines.next() == Some(title);
    let mut field = |name: &str| lines.next()?.strip_prefix(name)?.strip_prefix(' ');
    let is_expected = has_title && field("mesh") == Some(mesh);
    let authority: NodeId = field("authority")
        .filter(|_| is_expected)
        .and_then(|id| id.parse().ok())
        .ok_or(RevocationError::Malformed)?;
    let replacement = signed.lines().next_back().and_then(Replacement::parse);
    let trusted = signing_root(authority, replacement.as_ref(), mesh, authorities)?;
    let signature =
        BASE64_NOPAD.decode(signature.as_bytes()).map_err(|_no_base64| RevocationError::Malformed)?;
    // Verify the signature before parsing the rest, so that the parser only sees trusted input.
    if !is_signed_by(trusted, signed.as_bytes(), &signature) {
        return Err(RevocationError::Signature);
    }
    let number = field("number").and_then(|text| text.parse().ok()).ok_or(RevocationError::Malformed)?;
    Ok(Verified { authority, number, replacement, lines })
}

/// Returns the certificate whose key must have signed a text of `authority`: a trusted root, or the successor
/// of one.
fn signing_root<'a>(
    authority: NodeId,
    replacement: Option<&'a Replacement>,
    mesh: &str,
    trusted: &'a [CertificateDer<'static>],
) -> Result<&'a CertificateDer<'static>, RevocationError> {
    if let Some(replacement) = replacement
        && let Some(predecessor) = find_root(trusted, replacement.predecessor)
    {
        // Check this even if the text's own CA is trusted, so that no root retires another unasked.
        let is_successor = authority_id(&replacement.root) == Some(authority)
            && replacement.is_endorsed_by(predecessor, mesh)
            // The revocations of a root that is already trusted must not lapse.
            && (find_root(trusted, authority).is_some() || replacement.is_current(std::time::SystemTime::now()));
        return is_successor.then_some(&replacement.root).ok_or(RevocationError::Signature);
    }
    find_root(trusted, authority).ok_or(RevocationError::UnknownAuthority)
}
