//! Splits large payloads into pieces, so that no call or stream item exceeds the node's size limit.

use bytes::{Bytes, BytesMut};
use qmesh::Receiver;
use serde::{Deserialize, Serialize};

use crate::mailbox::{Envelope, Lease, MailboxError, PAYLOAD_BYTES_MAX};

/// The size of a piece. It fits in a stream item even as JSON, which uses up to four bytes per byte.
const PIECE_BYTES: usize = 512 << 10;

/// An item of a stream of messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Part {
    /// A piece of the next message's payload.
    Piece(Bytes),
    /// A message, with the last piece of its payload.
    Message(Box<Leased>),
}

/// A message returned by a mailbox, with its lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leased {
    /// The message.
    pub envelope: Envelope,
    /// Its lease, or `None` for a peeked message.
    pub lease: Option<Lease>,
}

/// Reassembles messages from the parts of a stream.
#[derive(Debug, Default)]
pub struct Assembler(BytesMut);

/// Splits bytes into pieces for a stream. A payload of more than one piece does not fit in a call.
pub fn pieces(mut bytes: Bytes) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || (!bytes.is_empty()).then(|| bytes.split_to(bytes.len().min(PIECE_BYTES))))
}

/// Reassembles a stream of pieces, up to `limit` bytes.
pub(super) async fn join(mut pieces: Receiver<Bytes>, limit: usize) -> Result<Bytes, MailboxError> {
    let mut whole = BytesMut::new();
    while let Some(piece) = pieces.recv().await? {
        append(&mut whole, &piece, limit)?;
    }
    Ok(whole.freeze())
}

fn append(whole: &mut BytesMut, piece: &[u8], limit: usize) -> Result<(), MailboxError> {
    if whole.len() + piece.len() > limit {
        return Err(MailboxError::Invalid(format!("the payload has more than {limit} bytes")));
    }
    whole.extend_from_slice(piece);
    Ok(())
}

impl Leased {
    pub(super) fn into_parts(mut self) -> impl Iterator<Item = Part> {
        let payload = &mut self.envelope.message.payload;
        let first = payload.split_to(payload.len().saturating_sub(PIECE_BYTES));
        pieces(first).map(Part::Piece).chain([Part::Message(Box::new(self))])
    }
}

impl Assembler {
    /// Adds the next part. Returns the message if the part completes it.
    ///
    /// # Errors
    /// The payload exceeds the maximum size.
    pub fn take(&mut self, part: Part) -> Result<Option<Leased>, MailboxError> {
        match part {
            Part::Piece(piece) => append(&mut self.0, &piece, PAYLOAD_BYTES_MAX).map(|()| None),
            Part::Message(leased) if self.0.is_empty() => Ok(Some(*leased)),
            Part::Message(mut leased) => {
                append(&mut self.0, &leased.envelope.payload, PAYLOAD_BYTES_MAX)?;
                leased.envelope.message.payload = std::mem::take(&mut self.0).freeze();
                Ok(Some(*leased))
            }
        }
    }
}
