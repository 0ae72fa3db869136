//! Fuzz targets: identities from peers and from files. See [`crate::fuzzing`].

#![expect(clippy::missing_panics_doc, reason = "a fuzz target panics where something is wrong")]

use std::{hint::black_box, sync::OnceLock, time::Duration};

use data_encoding::BASE64_NOPAD;
use rustls_pki_types::{CertificateDer, UnixTime};

use super::{
    Authority, Credentials, Identity, Invitation, JoinRequest, Role,
    fields::{CertifiableKey, CertificateFields},
    join_messages::JoinAnswer,
    name::SpiffeId,
    peer::DN_QUALIFIER,
};

/// Fuzzes the parser of the SPIFFE URI in a certificate.
pub fn transport_spiffe(bytes: &[u8]) {
    let Ok(text) = str::from_utf8(bytes) else { return };
    if let Some(id) = SpiffeId::parse(text) {
        assert_eq!(id.to_string(), text);
    }
}

/// Fuzzes verification of a peer's certificate chain. Each certificate has a big-endian `u16` length prefix.
pub fn transport_certificates(mut bytes: &[u8]) {
    let mut chain = Vec::new();
    while let Some((length, rest)) = bytes.split_first_chunk::<2>() {
        let (certificate, rest) = rest.split_at(rest.len().min(u16::from_be_bytes(*length).into()));
        read_fields(certificate);
        chain.push(CertificateDer::from(certificate));
        bytes = rest;
    }
    let now = UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_000));
    if let Ok(peer) = credentials().verify_peer(&chain, now) {
        assert_eq!(peer.mesh(), credentials().mesh());
    }
}

/// Parses all fields, whether or not a CA signed them.
fn read_fields(certificate: &[u8]) {
    drop(CertifiableKey::of_authority(certificate));
    let Some(fields) = CertificateFields::of(certificate) else { return };
    assert!(fields.signed.len() + fields.signature.len() < certificate.len());
    black_box((fields.validity(), fields.subject(), fields.attribute(&DN_QUALIFIER)));
    black_box((fields.key_identifier(), fields.is_authority(), fields.signs_certificates()));
}

/// Fuzzes PEM credentials: a certificate, a key and a CA certificate, separated by zero bytes.
pub fn transport_pem(bytes: &[u8]) {
    let Ok(text) = str::from_utf8(bytes) else { return };
    let mut texts = text.splitn(3, '\0').map(str::to_owned);
    let [certificate, key, authority] = std::array::from_fn(|_| texts.next().unwrap_or_default());
    drop(Credentials::from_pem(&certificate, &key, &authority));
}

/// Fuzzes invitation tokens. An input is parsed twice: as a token, and as the binary contents of a token.
pub fn transport_invitation(bytes: &[u8]) {
    let parsed = str::from_utf8(bytes).ok().and_then(|text| text.parse::<Invitation>().ok());
    for invitation in [parsed, Invitation::from_content(bytes)].into_iter().flatten() {
        assert!(invitation.parts().all(|part| super::is_name(part.name())));
        assert_eq!(invitation.token().parse(), Ok(invitation));
    }
}

/// Fuzzes the join request decoder.
pub fn transport_join_request(bytes: &[u8]) {
    if let Some(request) = JoinRequest::decode(bytes) {
        assert_eq!(request.encode(), bytes);
    }
}

/// Fuzzes the decoder of `JoinAnswer`, the response to a join request.
pub fn transport_join_answer(bytes: &[u8]) {
    if let Some(answer) = JoinAnswer::decode(bytes) {
        let again = answer.encode();
        assert_eq!(JoinAnswer::decode(&again).map(|answer| answer.encode()), Some(again));
    }
}

/// Fuzzes revocation lists: first the raw input, then the input as the body of a list signed by our CA,
/// because the body is only parsed after the signature is verified.
pub fn transport_revocations(bytes: &[u8]) {
    let Ok(text) = str::from_utf8(bytes) else { return };
    assert!(credentials().read_revocations(text).is_err(), "an unsigned list was accepted");
    // A policy has the same envelope.
    assert!(credentials().read_policy(text).is_err(), "an unsigned policy was accepted");
    // So has a grant, which an operator's change follows.
    let grant = authority().sign_as_root("qmesh grant 1", 0, &format!("{text}\n")).expect("a root signs");
    for change in [text, "qmesh change 1\nnumber 1\n[]\nsignature AAAA\n"] {
        assert!(
            credentials().read_change(&format!("{grant}{change}")).is_err(),
            "an unsigned change was accepted"
        );
    }
    let list = authority().revoke("lobby", Role::Node).expect("the list is not full");
    let (head, _) = list.text().split_once("number ").expect("a list has a number");
    let lines = format!("{head}{text}\n");
    let signature = BASE64_NOPAD.encode(&authority().sign(lines.as_bytes()).expect("signing succeeds"));
    let signed = format!("{lines}signature {signature}\n");
    if let Ok(list) = credentials().read_revocations(&signed) {
        assert_eq!(list.text(), signed);
        assert!(
            list.revoked()
                .all(|owner| owner.number == 0
                    || list.revokes_since(owner.role, &owner.name, owner.number - 1))
        );
    }
}

fn authority() -> &'static Authority {
    static AUTHORITY: OnceLock<Authority> = OnceLock::new();
    AUTHORITY.get_or_init(|| Authority::ephemeral("vectors").expect("an authority needs only random numbers"))
}

fn credentials() -> &'static Credentials {
    static CREDENTIALS: OnceLock<Credentials> = OnceLock::new();
    CREDENTIALS
        .get_or_init(|| Identity::issued_by(authority()).credentials("lobby").expect("the name is legal"))
}
