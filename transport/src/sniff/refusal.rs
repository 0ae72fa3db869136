//! Responses that fail the first request of an HTTP, gRPC, qtalk or GopherPipe client with a message.

use std::fmt;

use bytes::{Buf as _, BufMut as _};

use super::{gopher_pipe, http};

/// Maximum length of a one-line refusal, so that its length fits in one byte. A longer one is truncated.
const REFUSAL_BYTES_MAX: usize = 126;

/// The message types of qtalk's qmux.
const QMUX_OPEN: u8 = 100;
const QMUX_OPEN_CONFIRMATION: u8 = 101;
const QMUX_DATA: u8 = 104;
const QMUX_EOF: u8 = 105;
const QMUX_CLOSE: u8 = 106;
/// The size of the message OPEN.
const QMUX_OPEN_BYTES: usize = 13;
/// The window and packet size granted to a qtalk client, so that it can finish sending its arguments.
const QMUX_WINDOW: u32 = 1 << 20;

const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const HTTP2_SETTINGS: &[u8] = b"\0\0\0\x04\0\0\0\0\0";
const HTTP2_SETTINGS_ACK: &[u8] = b"\0\0\0\x04\x01\0\0\0\0";
const HTTP2_HEADERS: u8 = 1;
/// The flags END_STREAM and END_HEADERS.
const HTTP2_END: u8 = 5;

/// The protocol of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Client {
    Http,
    Http2,
    Qtalk,
    GopherPipe,
}

/// All that the server sends in response to the bytes received so far. Further input only extends it.
pub(super) struct Response {
    pub(super) bytes: Vec<u8>,
    /// Whether nothing more will be added.
    pub(super) is_complete: bool,
}

impl Client {
    /// Detects a protocol from the first bytes of a connection.
    pub(super) fn detect(first: &[u8]) -> Option<Self> {
        match first {
            [QMUX_OPEN, ..] => Some(Self::Qtalk),
            [kind, ..] if gopher_pipe::is_kind(*kind) => Some(Self::GopherPipe),
            _ if first.starts_with(&HTTP2_PREFACE[..4]) => Some(Self::Http2),
            _ => http::METHODS
                .iter()
                .any(|method| first.starts_with(method.trim_ascii_end()))
                .then_some(Self::Http),
        }
    }

    /// Whether the client runs several calls on one connection.
    pub(super) const fn is_multiplexed(self) -> bool {
        matches!(self, Self::Http2 | Self::Qtalk)
    }

    /// Responds to the bytes received so far. HTTP/1 gets all of `text`, and other protocols its first line,
    /// which must be printable ASCII without quotes, backslashes and `%`.
    pub(super) fn respond(self, received: &[u8], text: &str) -> Response {
        let line = |prefix: &str| {
            let mut line = format!("{prefix}{}", text.lines().next().unwrap_or_default());
            line.truncate(line.floor_char_boundary(REFUSAL_BYTES_MAX));
            line
        };
        let mut bytes = Vec::new();
        let written = match self {
            Self::Http => {
                let head = format!(
                    "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain; charset=utf-8\r\n\
                     Content-Length: {}\r\nConnection: close\r\n\r\n",
                    text.len()
                );
                return Response { bytes: (head + text).into(), is_complete: true };
            }
            Self::GopherPipe => {
                return Response {
                    bytes: gopher_pipe::Kind::Error.frame(&line("not sent: ")),
                    is_complete: true,
                };
            }
            Self::Http2 => write_grpc(received, &line(""), &mut bytes),
            Self::Qtalk => write_qtalk(received, &line("not sent: "), &mut bytes),
        };
        Response { bytes, is_complete: written.is_some() }
    }
}

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Http => "HTTP",
            Self::Http2 => "gRPC or HTTP/2",
            Self::Qtalk => "qtalk",
            Self::GopherPipe => "GopherPipe",
        })
    }
}

/// Fails the first HTTP/2 stream with the gRPC status UNIMPLEMENTED. A GOAWAY would be simpler, but gRPC
/// clients then reconnect until their deadline. Returns `None` if more input is needed.
fn write_grpc(received: &[u8], text: &str, out: &mut Vec<u8>) -> Option<()> {
    out.put_slice(HTTP2_SETTINGS);
    let mut frames = received.get(HTTP2_PREFACE.len()..)?;
    let stream = loop {
        let ([high, middle, low, kind, _flags, stream @ ..], rest) = frames.split_first_chunk::<9>()?;
        if *kind == HTTP2_HEADERS {
            break stream;
        }
        frames = rest.get(u32::from_be_bytes([0, *high, *middle, *low]) as usize..)?;
    };
    let fields = [
        (":status", "400"),
        ("content-type", "application/grpc"),
        ("grpc-status", "12"),
        ("grpc-message", text),
    ];
    let mut block = Vec::new();
    for (name, value) in fields {
        // HPACK's literal field without indexing.
        block.put_u8(0);
        put_short(name, &mut block);
        put_short(value, &mut block);
    }
    out.put_slice(HTTP2_SETTINGS_ACK);
    out.put_uint(block.len() as u64, 3);
    out.put_slice(&[&[HTTP2_HEADERS, HTTP2_END], &stream[..], &block].concat());
    Some(())
}

/// Confirms the first qmux channel, and fails its call in the caller's codec and dialect. Returns `None` if
/// more input is needed.
fn write_qtalk(mut received: &[u8], text: &str, out: &mut Vec<u8>) -> Option<()> {
    let channel = received.get(1..QMUX_OPEN_BYTES)?.get_u32();
    out.put_u8(QMUX_OPEN_CONFIRMATION);
    [channel, 0, QMUX_WINDOW, QMUX_WINDOW].into_iter().for_each(|field| out.put_u32(field));

    // The call header is a map whose only key is `Selector` or `S`.
    let mut payloads = Vec::new();
    let header = read_qtalk_frame(&mut received, &mut payloads)?;
    let is_long = header.windows(8).take(8).any(|key| key == b"Selector");
    let (error, continues) = if is_long { ("Error", "Continue") } else { ("E", "C") };
    let (header, null): (Vec<u8>, &[u8]) = if header.starts_with(b"{") {
        (format!(r#"{{"{error}":"{text}","{continues}":false}}"#).into(), b"null")
    } else {
        // A CBOR map with two entries: three strings, each with a length byte, and `false`.
        let mut map = vec![0xa2];
        for string in [error, text, continues] {
            map.put_u8(0x78);
            put_short(string, &mut map);
        }
        map.put_u8(0xf4);
        (map, b"\xf6")
    };
    out.put_u8(QMUX_DATA);
    out.put_u32(channel);
    out.put_uint((4 + header.len() + 4 + null.len()) as u64, 4);
    for frame in [&header[..], null] {
        out.put_uint(frame.len() as u64, 4);
        out.put_slice(frame);
    }

    // Close the channel only after the arguments, or the client would report that it cannot send them.
    read_qtalk_frame(&mut received, &mut payloads)?;
    for kind in [QMUX_EOF, QMUX_CLOSE] {
        out.put_u8(kind);
        out.put_u32(channel);
    }
    Some(())
}

/// Reads qmux messages until `payloads` holds a whole frame, and removes that frame. Skips OPEN messages.
fn read_qtalk_frame(received: &mut &[u8], payloads: &mut Vec<u8>) -> Option<Vec<u8>> {
    loop {
        if let Some((length, rest)) = payloads.split_first_chunk()
            && let Some(frame) = rest.get(..u32::from_be_bytes(*length) as usize).map(<[u8]>::to_vec)
        {
            payloads.drain(..4 + frame.len());
            return Some(frame);
        }
        match *received.first()? {
            QMUX_OPEN => _ = received.split_off(..QMUX_OPEN_BYTES)?,
            QMUX_DATA => {
                let length = (&received.split_off(..9)?[5..]).get_u32() as usize;
                payloads.put_slice(received.split_off(..length)?);
            }
            _ => return None,
        }
    }
}

/// Writes a string after its length in one byte.
fn put_short(text: &str, out: &mut Vec<u8>) {
    out.put_uint(text.len() as u64, 1);
    out.put_slice(text.as_bytes());
}
