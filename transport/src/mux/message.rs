//! A single message outside of a session, used for a join request and its response.

use bytes::BytesMut;

use super::{
    HelloError,
    frame::{Decoder, Header},
};

/// Appends a message, encoded as a single frame on a single channel.
pub(crate) fn put_message(out: &mut BytesMut, message: &[u8]) {
    Header::Data { channel: 0, length: message.len() as u64, is_last: true }.put(out);
    out.extend_from_slice(message);
}

/// Decodes a message of at most `length_max` bytes. Returns `None` if it is incomplete.
pub(crate) fn get_message(mut bytes: &[u8], length_max: usize) -> Result<Option<&[u8]>, HelloError> {
    let length = match Decoder::default().next(&mut bytes)? {
        None => return Ok(None),
        Some(Header::Data { channel: 0, length, is_last: true }) => length,
        Some(_) => return Err(HelloError::Other),
    };
    let checked_length = usize::try_from(length).ok().filter(|length| *length <= length_max);
    Ok(bytes.get(..checked_length.ok_or(HelloError::Long(length))?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_read_whole_and_its_length_is_limited() {
        let mut bytes = BytesMut::new();
        put_message(&mut bytes, b"question");
        assert_eq!(get_message(&bytes, 8), Ok(Some(&b"question"[..])));
        assert_eq!(get_message(&bytes[..bytes.len() - 1], 8), Ok(None));
        assert_eq!(get_message(&bytes, 7), Err(HelloError::Long(8)));
        assert_eq!(get_message(&[8, 1], 7), Err(HelloError::Other));
    }
}
