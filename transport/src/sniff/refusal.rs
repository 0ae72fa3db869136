//! Responses that fail the first request of an HTTP, gRPC, qtalk or GopherPipe client with a message. Sans-I/O.

use std::fmt;

use bytes::{Buf as _, BufMut as _};

use super::{gopher_pipe, http};

/// Maximum length of a one-line refusal, so that its length fits in one byte. A longer one is truncated.
const REFUSAL_BYTES_MAX: usize = 126;

/// The message types of qtalk's qmux.
const QMUX_OPEN: u8 = 100;
const QMUX_OPEN_CONFIRMATION: u8 = 101;
const QMUX_DATA: u8 = 104;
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
    /// Whether the bytes include the error.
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
    let channel = received.get(1..13)?.get_u32();
    out.put_u8(QMUX_OPEN_CONFIRMATION);
    [channel, 0, QMUX_WINDOW, QMUX_WINDOW].into_iter().for_each(|field| out.put_u32(field));

    // The payloads start with the call header: a length, and a map whose only key is `Selector` or `S`.
    let mut call = Vec::<u8>::new();
    let header = loop {
        let framed = call.split_first_chunk();
        if let Some(header) =
            framed.and_then(|(length, rest)| rest.get(..u32::from_be_bytes(*length) as usize))
        {
            break header;
        }
        if *received.first()? != QMUX_DATA {
            received = received.get(13..)?;
            continue;
        }
        let length = received.get(5..9)?.get_u32() as usize;
        let (payload, rest) = received[9..].split_at_checked(length)?;
        call.put_slice(payload);
        received = rest;
    };
    let is_long = header.windows(8).take(8).any(|key| key == b"Selector");
    let key = if is_long { "Error" } else { "E" };
    let (header, null): (Vec<u8>, &[u8]) = if header.starts_with(b"{") {
        (format!(r#"{{"{key}":"{text}"}}"#).into(), b"null")
    } else {
        // A CBOR map with one entry. Each string has a length byte.
        let mut map = vec![0xa1];
        for string in [key, text] {
            map.put_u8(0x78);
            put_short(string, &mut map);
        }
        (map, b"\xf6")
    };
    out.put_u8(QMUX_DATA);
    out.put_u32(channel);
    out.put_uint((4 + header.len() + 4 + null.len()) as u64, 4);
    for frame in [&header[..], null] {
        out.put_uint(frame.len() as u64, 4);
        out.put_slice(frame);
    }
    Some(())
}

/// Writes a string after its length in one byte.
fn put_short(text: &str, out: &mut Vec<u8>) {
    out.put_uint(text.len() as u64, 1);
    out.put_slice(text.as_bytes());
}
