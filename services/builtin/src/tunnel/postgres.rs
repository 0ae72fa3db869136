//! The parts of PostgreSQL's protocol needed to route a cancel request to the server that runs the query. A
//! cancel request arrives on its own connection, with the key that the server gave to the query's connection.
//! (PostgreSQL, "Message Flow" and "Message Formats".) Pure.

mod sessions;

pub(super) use sessions::Sessions;

/// The codes of first messages that do not start a session.
const CANCEL: u32 = 80_877_102;
const TLS: u32 = 80_877_103;
const GSS: u32 = 80_877_104;
/// The size of a first message's length and code.
const HEAD_BYTES: usize = 8;
/// The first byte of a client that starts with direct TLS.
const TLS_HANDSHAKE: u8 = 0x16;
/// The longest key: a process id and a secret of 256 bytes.
const KEY_BYTES_MAX: usize = 4 + 256;
/// Minimum length of a cancellation key: a process id and a secret of four bytes.
const KEY_BYTES_MIN: usize = 4 + 4;

/// The size of a server message's kind and length.
const MESSAGE_HEAD_BYTES: usize = 5;
/// The kinds of server messages that the key search needs.
const KEY_MESSAGE: u8 = b'K';
const READY: u8 = b'Z';
const ERROR: u8 = b'E';

/// A client's first message, or its next message after the server has replied to an encryption request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum FirstMessage {
    /// More bytes are needed.
    More,
    /// The client requests encryption. The server replies with one byte.
    EncryptionRequest,
    /// The client requests cancellation of the query on the connection with this key.
    CancelRequest(Vec<u8>),
    /// The client starts with direct TLS.
    DirectTls,
    /// The client starts a session.
    Session,
}

/// Whether the server's reply accepts an encryption request.
pub(super) const fn is_encrypting(reply: u8) -> bool {
    matches!(reply, b'S' | b'G')
}

/// Classifies the bytes that a client has sent so far.
pub(super) fn first_message(bytes: &[u8]) -> FirstMessage {
    if bytes.first() == Some(&TLS_HANDSHAKE) {
        return FirstMessage::DirectTls;
    }
    let Some((length, code)) =
        bytes.get(..HEAD_BYTES).and_then(|head| Some((number(head)?, number(&head[4..])?)))
    else {
        return FirstMessage::More;
    };
    let Some(key_bytes) = usize::try_from(length).ok().and_then(|length| length.checked_sub(HEAD_BYTES))
    else {
        return FirstMessage::Session;
    };
    match code {
        // A client that requests encryption waits for the reply. If it has sent more, leave the
        // interpretation to the server.
        TLS | GSS if bytes.len() == HEAD_BYTES => FirstMessage::EncryptionRequest,
        CANCEL if (KEY_BYTES_MIN..=KEY_BYTES_MAX).contains(&key_bytes) => {
            let key = bytes.get(HEAD_BYTES..HEAD_BYTES + key_bytes);
            key.map_or(FirstMessage::More, |key| FirstMessage::CancelRequest(key.to_vec()))
        }
        _ => FirstMessage::Session,
    }
}

fn number(bytes: &[u8]) -> Option<u32> {
    bytes.first_chunk().map(|bytes| u32::from_be_bytes(*bytes))
}

/// Searches the server's messages before the first query for the connection's cancel key.
#[derive(Debug)]
pub(super) enum KeySearch {
    /// Reading the kind and length of a message.
    Head(Vec<u8>),
    /// Skipping a message that has no key, with this many bytes left.
    Other(usize),
    /// Reading the key, which has this many bytes.
    Key(Vec<u8>, usize),
    /// The key was found, or there is none.
    Done,
}

impl KeySearch {
    pub(super) const fn new() -> Self {
        Self::Head(Vec::new())
    }

    /// Consumes the next bytes from the server. Returns the key once it is complete.
    pub(super) fn read(&mut self, mut bytes: &[u8]) -> Option<Vec<u8>> {
        while !bytes.is_empty() {
            match self {
                Self::Head(head) => {
                    take(&mut bytes, MESSAGE_HEAD_BYTES - head.len(), head);
                    if let [kind, length @ ..] = &head[..]
                        && let Some(length) = number(length)
                    {
                        *self = Self::for_body(*kind, length);
                    }
                }
                Self::Other(remaining) => {
                    let skipped = bytes.len().min(*remaining);
                    *remaining -= skipped;
                    bytes = &bytes[skipped..];
                    if *remaining == 0 {
                        *self = Self::new();
                    }
                }
                Self::Key(key, length) => {
                    take(&mut bytes, *length - key.len(), key);
                    if key.len() == *length {
                        let key = std::mem::take(key);
                        *self = Self::Done;
                        return Some(key);
                    }
                }
                Self::Done => return None,
            }
        }
        None
    }

    /// The initial state for a message body. The length includes itself, but not the kind byte.
    fn for_body(kind: u8, length: u32) -> Self {
        let body = usize::try_from(length).ok().and_then(|length| length.checked_sub(4));
        match (kind, body) {
            (KEY_MESSAGE, Some(body)) if (KEY_BYTES_MIN..=KEY_BYTES_MAX).contains(&body) => {
                Self::Key(Vec::with_capacity(body), body)
            }
            // The server sent no key before the first query, or the message is invalid.
            (READY | ERROR, _) | (_, None) => Self::Done,
            (_, Some(body)) => Self::Other(body),
        }
    }
}

/// Moves up to `wanted` bytes from the front of `from` to `to`.
fn take(from: &mut &[u8], wanted: usize, to: &mut Vec<u8>) {
    let (taken, rest) = from.split_at(wanted.min(from.len()));
    to.extend_from_slice(taken);
    *from = rest;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(kind: u8, body: &[u8]) -> Vec<u8> {
        let length = u32::try_from(body.len() + 4).unwrap();
        [&[kind][..], &length.to_be_bytes(), body].concat()
    }

    #[test]
    fn first_messages_are_classified() {
        let cancel_request = *b"\0\0\0\x10\x04\xd2\x16\x2e\0\0\x01\x02abcd";
        assert_eq!(first_message(&cancel_request), FirstMessage::CancelRequest(b"\0\0\x01\x02abcd".to_vec()));
        for length in 0..cancel_request.len() {
            assert_eq!(first_message(&cancel_request[..length]), FirstMessage::More);
        }
        let tls_request = *b"\0\0\0\x08\x04\xd2\x16\x2f";
        assert_eq!(first_message(&tls_request), FirstMessage::EncryptionRequest);
        assert_eq!(
            first_message(&[&tls_request[..], b"x"].concat()),
            FirstMessage::Session,
            "the client sent more without waiting"
        );
        assert_eq!(first_message(b"\0\0\0\x0a\0\x03\0\0x\0"), FirstMessage::Session);
        assert_eq!(first_message(b"\x16\x03"), FirstMessage::DirectTls);
        assert_eq!(
            first_message(b"GET / HTTP/1.1"),
            FirstMessage::Session,
            "the server rejects other protocols"
        );
    }

    #[test]
    fn the_key_is_found_for_every_chunk_size() {
        let server_bytes = [
            message(b'R', &[0; 4]),
            message(b'S', b"server_version\x0015.3\0"),
            message(b'N', &[]),
            message(b'K', b"\0\0\x01\x02abcd"),
            message(b'Z', b"I"),
        ]
        .concat();
        for piece in 1..=server_bytes.len() {
            let mut search = KeySearch::new();
            let found: Vec<_> = server_bytes.chunks(piece).filter_map(|bytes| search.read(bytes)).collect();
            assert_eq!(found, [b"\0\0\x01\x02abcd".to_vec()], "in pieces of {piece}");
        }
    }

    #[test]
    fn the_key_search_stops_at_ready_an_error_or_an_invalid_message() {
        let key = message(b'K', b"\0\0\x01\x02abcd");
        for end in
            [message(b'Z', b"I"), message(b'E', b"no such user"), vec![b'R', 0, 0, 0, 1], vec![b'x'; 5]]
        {
            let mut search = KeySearch::new();
            assert_eq!(search.read(&[&end[..], &key].concat()), None, "{end:?}");
        }
    }
}
