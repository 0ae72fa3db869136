//! Lenient PEM parsing, which accepts a byte-order mark, indentation, and other text or blocks around the
//! data.

use std::io::Read as _;

use data_encoding::BASE64;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};

use crate::Utf8Reader;

/// The length of a PEM line (RFC 7468).
const LINE_CHARS: usize = 64;

/// Parses the certificates in `text`, in order. Returns an empty list if any of them is malformed.
pub(crate) fn certificates(text: &str) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(unindented(text).as_bytes()).collect::<Result<_, _>>().unwrap_or_default()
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
    PrivateKeyDer::from_pem_slice(unindented(text).as_bytes()).ok()
}

/// Decodes file contents as UTF-8 or UTF-16. PEM is ASCII, so undecodable characters cannot be part of it.
pub(crate) fn text(bytes: &[u8]) -> String {
    let (mut reader, mut text) = (Utf8Reader::new(bytes), Vec::new());
    // Retry after an error: each error skips one invalid character, and reading continues after it.
    while reader.read_to_end(&mut text).is_err() {}
    String::from_utf8_lossy(&text).into_owned()
}

/// Removes the indentation, because the parser finds a block only at the start of a line.
fn unindented(text: &str) -> String {
    let is_padding = |c: char| c.is_whitespace() || c == '\u{feff}';
    text.lines().flat_map(|line| [line.trim_matches(is_padding), "\n"]).collect()
}
