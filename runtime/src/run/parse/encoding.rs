//! Decodes text in the encodings that editors and shells use: UTF-8 with or without a byte-order mark, or
//! UTF-16.

use std::{
    fs::File,
    io::{self, BufReader, ErrorKind, Read},
    path::Path,
};

use qmesh_transport::Utf8Reader;

/// Reads the text of a file.
///
/// # Errors
/// Fails if the file cannot be read, or is neither UTF-8 nor UTF-16.
pub fn read_file(path: &Path) -> io::Result<String> {
    read(BufReader::new(File::open(path)?))
}

/// Reads a file with keys or certificates. Undecodable bytes are replaced instead of rejected: PEM blocks are
/// ASCII, so such bytes can only be in the text around the blocks.
///
/// # Errors
/// Fails if the file cannot be read.
pub fn read_pem(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    Utf8Reader::new(BufReader::new(File::open(path)?)).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Reads the whole text of a source.
///
/// # Errors
/// See [`read_file`].
pub fn read(from: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    Utf8Reader::new(from).read_to_end(&mut bytes)?;
    String::from_utf8(bytes).map_err(|error| not_utf8(error.utf8_error().valid_up_to()))
}

fn not_utf8(at: usize) -> io::Error {
    let what = format!("the text is not UTF-8 from byte {} on: save it as UTF-8", at + 1);
    io::Error::new(ErrorKind::InvalidData, what)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn all_supported_encodings_decode_to_the_same_text() {
        qmesh_test_support::seeded::run(&any::<String>(), |text| {
            // Remove byte-order marks, which the reader strips, and NUL, which real text never contains.
            let text = text.replace(['\u{feff}', '\0'], "");
            let with_bom = format!("\u{feff}{text}");
            for saved in [
                text.clone().into_bytes(),
                with_bom.clone().into_bytes(),
                utf16(&with_bom, u16::to_le_bytes),
                utf16(&with_bom, u16::to_be_bytes),
            ] {
                assert_eq!(read(&saved[..]).unwrap(), text, "{saved:?}");
            }
        });
        assert_eq!(read(&utf16("{\"ü\":1}", u16::to_le_bytes)[..]).unwrap(), "{\"ü\":1}");
    }

    #[test]
    fn any_bytes_decode_or_are_rejected_with_a_reason() {
        qmesh_test_support::seeded::run(&any::<Vec<u8>>(), |bytes| {
            if let Err(error) = read(&bytes[..]) {
                assert!(error.to_string().starts_with("the text is "), "{error}");
            }
        });
        let latin = read(&b"\"caf\xe9\""[..]).unwrap_err();
        assert_eq!(latin.to_string(), "the text is not UTF-8 from byte 5 on: save it as UTF-8");
    }
}
