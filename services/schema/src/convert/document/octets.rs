//! serde's JSON form of bytes: an array of numbers.

/// For each byte value: a comma and its digits, padded to four characters, and the unpadded length.
static DIGITS: [([u8; 4], usize); 256] = {
    let (mut table, mut byte) = ([([0; 4], 0); 256], 0_u8);
    loop {
        let (hundreds, tens, ones) = (b'0' + byte / 100, b'0' + byte / 10 % 10, b'0' + byte % 10);
        table[byte as usize] = match byte {
            0..10 => ([b',', ones, 0, 0], 2),
            10..100 => ([b',', tens, ones, 0], 3),
            100.. => ([b',', hundreds, tens, ones], 4),
        };
        if byte == u8::MAX {
            break table;
        }
        byte += 1;
    }
};

pub(super) fn write(bytes: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    let mut end = start;
    out.resize(start + 4 * bytes.len() + 2, 0);
    for byte in bytes {
        let (text, length) = DIGITS[usize::from(*byte)];
        out[end..end + 4].copy_from_slice(&text);
        end += length;
    }
    // The bracket takes the place of the first comma.
    out[start] = b'[';
    out.truncate(end.max(start + 1));
    out.push(b']');
}

/// Reads a valid JSON value, if it is an array of bytes.
pub(super) fn read(json: &str) -> Option<Vec<u8>> {
    let items = json.strip_prefix('[')?.strip_suffix(']')?.trim_ascii();
    let (mut bytes, mut byte) = (Vec::with_capacity(items.len() / 3), 0_u8);
    for character in items.bytes() {
        match character {
            b'0'..=b'9' => byte = byte.checked_mul(10)?.checked_add(character - b'0')?,
            b',' => bytes.push(std::mem::take(&mut byte)),
            _ if character.is_ascii_whitespace() => {}
            _ => return None,
        }
    }
    bytes.extend((!items.is_empty()).then_some(byte));
    Some(bytes)
}
