//! Reads a file up to a limit, and decodes text by its byte order mark.

use std::{
    fs::File,
    io::{self, ErrorKind, Read},
    path::Path,
};

use encoding_rs::UTF_8;

/// The size limit for every kind of file that has none of its own.
pub const BYTES_MAX: usize = 16 << 20;

/// Reads a text file, which may be a pipe.
///
/// # Errors
/// See [`read`] and [`decode`].
pub fn read_text(path: &Path, bytes_max: usize) -> io::Result<String> {
    decode(&read(path, bytes_max)?)
}

/// Reads a binary file, which may be a pipe.
///
/// # Errors
/// The file cannot be opened, or see [`read_from`].
pub fn read(path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    read_from(&mut File::open(path)?, bytes_max)
}

/// Reads an open file, such as standard input, to its end.
///
/// # Errors
/// A read has failed, or [`ErrorKind::FileTooLarge`] as soon as more than `bytes_max` have arrived.
pub fn read_from(input: &mut dyn Read, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    input.take((bytes_max as u64).saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() > bytes_max {
        let why = format!("it has more than {bytes_max} bytes, which is the limit");
        return Err(io::Error::new(ErrorKind::FileTooLarge, why));
    }
    Ok(bytes)
}

/// Decodes UTF-8, or UTF-16 if its byte order mark comes first. The text does not include the mark.
///
/// # Errors
/// [`ErrorKind::InvalidData`] if the bytes are malformed, or contain NUL, as UTF-16 without a mark does.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let (text, _encoding, is_malformed) = UTF_8.decode(bytes);
    if !is_malformed && !text.contains('\0') {
        return Ok(text.into_owned());
    }
    let up_to_error = text.split_inclusive(['\0', char::REPLACEMENT_CHARACTER]).next().unwrap_or_default();
    let line = lines(up_to_error).count();
    let why = format!("it is not UTF-8 text in line {line}: save it as UTF-8");
    Err(io::Error::new(ErrorKind::InvalidData, why))
}

/// Like [`str::lines`], but a carriage return alone also ends a line.
pub fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().flat_map(|line| line.strip_suffix('\r').unwrap_or(line).split('\r'))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::any;
    use qmesh_test_support::seeded;

    use super::*;

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn all_supported_encodings_decode_to_the_same_text() {
        seeded::run(&any::<String>(), |text| {
            let text = text.replace(['\u{feff}', '\0'], "");
            let marked = format!("\u{feff}{text}");
            for saved in [
                text.clone().into_bytes(),
                marked.clone().into_bytes(),
                utf16(&marked, u16::to_le_bytes),
                utf16(&marked, u16::to_be_bytes),
            ] {
                assert_eq!(decode(&saved).unwrap(), text, "{saved:?}");
            }
        });
    }

    #[test]
    fn every_line_end_gives_the_same_lines() {
        for end in ["\n", "\r\n", "\r"] {
            for text in ["one\n\nthree", "one\n\nthree\n"] {
                let saved = text.replace('\n', end);
                assert_eq!(Vec::from_iter(lines(&saved)), ["one", "", "three"], "{saved:?}");
            }
        }
    }

    #[test]
    fn other_encodings_are_refused_with_the_line() {
        for (saved, line) in [
            (b"one\ncaf\xe9\n".to_vec(), 2),
            (b"one\rtwo\r\xe9".to_vec(), 3),
            (utf16("name = 1\n", u16::to_le_bytes), 1),
            (utf16("name = 1\n", u16::to_be_bytes), 1),
            // UTF-32, half a surrogate pair, and half a unit.
            (b"\xff\xfe\0\0a\0\0\0".to_vec(), 1),
            (b"\xff\xfea\0\n\0\0\xd8b\0".to_vec(), 2),
            (b"\xff\xfea\0b".to_vec(), 1),
        ] {
            let error = decode(&saved).unwrap_err();
            assert_eq!(error.to_string(), format!("it is not UTF-8 text in line {line}: save it as UTF-8"));
        }
    }

    #[test]
    fn any_bytes_decode_or_are_refused_with_a_remedy() {
        seeded::run(&any::<Vec<u8>>(), |bytes| {
            if let Err(error) = decode(&bytes) {
                assert!(error.to_string().ends_with("save it as UTF-8"), "{error}");
            }
        });
    }

    #[test]
    fn input_is_read_whole_up_to_the_limit_and_refused_beyond_it() {
        assert_eq!(read_from(&mut &b"four"[..], 4).unwrap(), b"four");
        let error = read_from(&mut io::repeat(b'x'), 4).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::FileTooLarge);
        assert_eq!(error.to_string(), "it has more than 4 bytes, which is the limit");
    }
}
