//! The frames between a client and the gateway, as docs/protocol/browser.md describes them.
//!
//! A frame is one binary message: its kind and its fields, as consecutive CBOR items. A contract value is
//! always the last field and is not decoded here, so an invalid value fails only its call, not the session.

use std::{fmt, time::Duration};

use bytes::Bytes;

use crate::protocols::cbor::{Malformed, Reader, Writer};

/// The version of the protocol that this gateway speaks.
const VERSION: u64 = 1;
/// Maximum metadata entries per call. A call with more entries closes the session, so the JavaScript client
/// rejects such a call before sending it.
const METADATA_ENTRIES_MAX: u64 = 64;

const HELLO: u64 = 0;
const WELCOME: u64 = 1;
const REFUSED: u64 = 2;
const PING: u64 = 3;
const ACK: u64 = 4;
const CALL: u64 = 5;
const CANCEL: u64 = 6;
const CREDIT: u64 = 7;
const ITEM: u64 = 8;
const END: u64 = 9;
const OPEN: u64 = 10;
const ANSWER: u64 = 11;
const FAILED: u64 = 12;

/// A session's secret id.
pub(super) type SessionId = [u8; 16];

/// The first frame of a client on each connection.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Hello {
    pub token: Option<String>,
    /// The session to resume.
    pub session: Option<SessionId>,
    /// Increases with each of the client's connections.
    pub attempt: u64,
    /// Number of frames that the client has received in that session, not counting handshake frames, pings
    /// and acks. These are the *counted frames* (see [`Incoming`]).
    pub received: u64,
}

/// A client frame after the hello. All except `Ping` and `Ack` are counted: they are acknowledged, and
/// retransmitted after a reconnect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Incoming {
    Ping,
    Ack { received: u64 },
    Call(Box<Call>),
    Cancel { id: u64 },
    Credit { id: u64, bytes: u64 },
    Item { id: u64, value: Bytes },
    End { id: u64 },
}

/// The frame that starts a call.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Call {
    pub id: u64,
    pub service: String,
    /// The method's JavaScript name.
    pub method: String,
    /// Whether the client sends a stream.
    pub upload: bool,
    /// Initial credit for the response stream.
    pub credit: u64,
    pub timeout: Option<Duration>,
    pub key: Option<String>,
    pub traceparent: Option<String>,
    pub metadata: Vec<(String, String)>,
    pub arguments: Bytes,
}

/// A gateway frame. `Credit` and all later variants are counted: the client acknowledges them, and the
/// gateway retransmits them after a reconnect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outgoing {
    Welcome(Welcome),
    Refused { error: Bytes },
    Ping,
    Ack { received: u64 },
    Credit { id: u64, bytes: u64 },
    Open { id: u64 },
    Item { id: u64, value: Bytes },
    End { id: u64 },
    Answer { id: u64, value: Bytes },
    Failed { id: u64, error: Bytes },
}

/// The reply to a [`Hello`]. The session was resumed if its id is the one that the client requested.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Welcome {
    pub session: SessionId,
    /// Number of counted frames that the gateway has received in the session.
    pub received: u64,
    pub calls_max: usize,
    pub frame_bytes_max: usize,
    pub ping_interval: Duration,
    /// How long the session can be resumed after a disconnect.
    pub parked_max: Duration,
}

/// An error from decoding a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum FrameError {
    #[error("a frame is malformed: {0}")]
    Malformed(#[from] Malformed),
    #[error("a frame of kind {0} is not allowed here")]
    Kind(u64),
    #[error("the client speaks versions {lowest} to {highest}, and the gateway speaks version {VERSION}")]
    Version { lowest: u64, highest: u64 },
    #[error("the metadata of a call has more than {METADATA_ENTRIES_MAX} entries")]
    Metadata,
}

fn owned_text(reader: &mut Reader<'_>) -> Result<String, Malformed> {
    reader.text().map(str::to_owned)
}

// === impl Hello ===

impl Hello {
    pub(super) fn decode(message: &[u8]) -> Result<Self, FrameError> {
        let mut reader = Reader::new(message);
        match reader.unsigned()? {
            HELLO => {}
            kind => return Err(FrameError::Kind(kind)),
        }
        let (lowest, highest) = (reader.unsigned()?, reader.unsigned()?);
        if !(lowest..=highest).contains(&VERSION) {
            return Err(FrameError::Version { lowest, highest });
        }
        let token = reader.optional(owned_text)?;
        let session = reader.optional(|reader| {
            reader.bytes()?.try_into().or(Err(Malformed::Expected("a session of 16 bytes")))
        })?;
        // Ignore trailing bytes, because a client that also supports later versions may append their fields.
        Ok(Self { token, session, attempt: reader.unsigned()?, received: reader.unsigned()? })
    }
}

impl fmt::Debug for Hello {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hello")
            .field("attempt", &self.attempt)
            .field("received", &self.received)
            .finish_non_exhaustive()
    }
}

// === impl Incoming ===

impl Incoming {
    pub(super) fn decode(message: &[u8]) -> Result<Self, FrameError> {
        let mut reader = Reader::new(message);
        let frame = match reader.unsigned()? {
            PING => Self::Ping,
            ACK => Self::Ack { received: reader.unsigned()? },
            CALL => Self::Call(Box::new(Call::decode(&mut reader)?)),
            CANCEL => Self::Cancel { id: reader.unsigned()? },
            CREDIT => Self::Credit { id: reader.unsigned()?, bytes: reader.unsigned()? },
            // A copy, so that a small item does not keep the whole buffer of the connection alive.
            ITEM => Self::Item { id: reader.unsigned()?, value: Bytes::copy_from_slice(reader.rest()) },
            END => Self::End { id: reader.unsigned()? },
            kind => return Err(FrameError::Kind(kind)),
        };
        reader.end()?;
        Ok(frame)
    }
}

// === impl Call ===

impl Call {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, FrameError> {
        Ok(Self {
            id: reader.unsigned()?,
            service: owned_text(reader)?,
            method: owned_text(reader)?,
            upload: reader.boolean()?,
            credit: reader.unsigned()?,
            timeout: reader.optional(Reader::unsigned)?.map(Duration::from_millis),
            key: reader.optional(owned_text)?,
            traceparent: reader.optional(owned_text)?,
            metadata: match reader.map()? {
                entries @ ..=METADATA_ENTRIES_MAX => (0..entries)
                    .map(|_| Ok((owned_text(reader)?, owned_text(reader)?)))
                    .collect::<Result<_, Malformed>>()?,
                _ => return Err(FrameError::Metadata),
            },
            arguments: Bytes::copy_from_slice(reader.rest()),
        })
    }
}

// === impl Outgoing ===

impl Outgoing {
    pub(super) fn encode(&self) -> Bytes {
        let milliseconds = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let mut writer = Writer::default();
        match self {
            Self::Welcome(welcome) => writer
                .unsigned(WELCOME)
                .unsigned(VERSION)
                .bytes(&welcome.session)
                .unsigned(welcome.received)
                .unsigned(welcome.calls_max as u64)
                .unsigned(welcome.frame_bytes_max as u64)
                .unsigned(milliseconds(welcome.ping_interval))
                .unsigned(milliseconds(welcome.parked_max)),
            Self::Refused { error } => writer.unsigned(REFUSED).encoded(error),
            Self::Ping => writer.unsigned(PING),
            Self::Ack { received } => writer.unsigned(ACK).unsigned(*received),
            Self::Credit { id, bytes } => writer.unsigned(CREDIT).unsigned(*id).unsigned(*bytes),
            Self::Open { id } => writer.unsigned(OPEN).unsigned(*id),
            Self::Item { id, value } => writer.unsigned(ITEM).unsigned(*id).encoded(value),
            Self::End { id } => writer.unsigned(END).unsigned(*id),
            Self::Answer { id, value } => writer.unsigned(ANSWER).unsigned(*id).encoded(value),
            Self::Failed { id, error } => writer.unsigned(FAILED).unsigned(*id).encoded(error),
        }
        .finish()
    }
}

#[cfg(test)]
mod tests;
