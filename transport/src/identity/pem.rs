//! Lenient PEM parsing, which accepts indentation, joined files, and other text or blocks around the data.

use data_encoding::BASE64;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};

/// The length of a PEM line (RFC 7468).
const LINE_CHARS: usize = 64;
/// What the dashes of a block become if a file in UTF-8 is appended to one in UTF-16.
const MISREAD_DASHES: &str = "\u{2d2d}\u{2d2d}";

/// Parses the certificates in `text`, in order. Returns an empty list if any of them is malformed.
#[must_use]
pub fn certificates(text: &str) -> Vec<CertificateDer<'static>> {
    if text.contains(MISREAD_DASHES) {
        return Vec::new();
    }
    CertificateDer::pem_slice_iter(aligned(text).as_bytes()).collect::<Result<_, _>>().unwrap_or_default()
}

/// Encodes a certificate as PEM.
pub(super) fn encode(certificate: &CertificateDer<'_>) -> String {
    let base64 = BASE64.encode(certificate);
    let lines = base64.as_bytes().chunks(LINE_CHARS).flat_map(|line| [line, b"\n"].concat());
    let body = String::from_utf8_lossy(&lines.collect::<Vec<_>>()).into_owned();
    format!("-----BEGIN CERTIFICATE-----\n{body}-----END CERTIFICATE-----\n")
}

/// Parses the first private key in `text`.
pub(crate) fn private_key(text: &str) -> Option<PrivateKeyDer<'static>> {
    PrivateKeyDer::from_pem_slice(aligned(text).as_bytes()).ok()
}

/// Moves each block to the start of a line, because the parser skips any other. In a bundle of joined files, a block
/// may follow its file's byte order mark, or a file whose last line has no end.
fn aligned(text: &str) -> String {
    let separated = text.replace('\u{feff}', "").replace("----------BEGIN", "-----\n-----BEGIN");
    crate::files::lines(&separated).flat_map(|line| [line.trim(), "\n"]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::decode;

    #[test]
    fn no_certificate_of_a_joined_bundle_is_dropped() {
        let both = [b"first", b"other"].map(|der| CertificateDer::from(der.to_vec()));
        let [first, second] = both.each_ref().map(encode);
        for between in ["", "\n", "\u{feff}", "\r\n\u{feff}", "\n# Müller's CA\n  "] {
            let bundle = format!("{}{between}{second}", first.trim_end());
            assert_eq!(certificates(&bundle), both, "{between:?}");
        }
        let utf16: Vec<u8> = format!("\u{feff}{first}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        for end in ["", "\n"] {
            let mixed = [&utf16[..], second.as_bytes(), end.as_bytes()].concat();
            if let Ok(bundle) = decode(&mixed) {
                assert!(certificates(&bundle).is_empty());
            }
        }
    }
}
