//! The frames that a publishing node sends to its followers (the nodes that subscribe to it), specified in
//! `docs/protocol/topics.md`. Each stream item holds whole frames.

use bytes::{Buf as _, BufMut as _};

use crate::topics::{Parts, filters::is_short};

const HELLO: u8 = 1;
const COUNT: u8 = 2;
const MESSAGE: u8 = 3;
const LAST: u8 = 4;
const PASSED: u8 = 5;

/// The revision of the protocol between nodes. 0.1.4 withholds long names and [`Frame::Passed`] from a node that
/// does not announce it; remove with 0.1.6.
pub(super) const REVISION: u8 = 2;
/// A reserved subscription id. A node announces its revision by sending the revision number in place of this
/// id's message count (`Frame::Count`) or credit (`Interest::Read`).
pub(super) const REVISION_ID: u64 = 0;

/// One frame. `id` is the follower's id for a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Frame<'a> {
    /// Precedes all frames about subscriptions. If an earlier stream had the same `epoch`, its message counts
    /// continue on this stream. `has_published` says whether the sender has published any message yet.
    Hello { epoch: u64, has_published: bool },
    /// Confirms a subscription, and reports how many messages were routed to it so far, including dropped
    /// ones.
    Count { id: u64, offered: u64 },
    /// A message. It goes to every confirmed subscription that matches and is not in a queue group, and to
    /// the group members whose ids are in `picked` (eight bytes per id).
    Message { picked: &'a [u8], parts: Parts<'a> },
    /// The last value of a topic, for one subscription.
    Last { id: u64, unix_ms: u64, parts: Parts<'a> },
    /// A message for one group member, redirected from a member that has left.
    Passed { id: u64, hops: u8, publisher: &'a str, parts: Parts<'a> },
}

impl<'a> Frame<'a> {
    pub(super) fn put(self, out: &mut Vec<u8>) {
        match self {
            Self::Hello { epoch, has_published } => {
                out.put_u8(HELLO);
                out.put_u64(epoch);
                out.put_u8(has_published.into());
            }
            Self::Count { id, offered } => {
                out.put_u8(COUNT);
                out.put_u64(id);
                out.put_u64(offered);
            }
            Self::Message { picked, parts } => {
                out.put_u8(MESSAGE);
                out.put_slice(&length(picked));
                out.put_slice(picked);
                put_parts(parts, out);
            }
            Self::Last { id, unix_ms, parts } => {
                out.put_u8(LAST);
                out.put_u64(id);
                out.put_u64(unix_ms);
                put_parts(parts, out);
            }
            Self::Passed { id, hops, publisher, parts } => {
                out.put_u8(PASSED);
                out.put_u64(id);
                out.put_u8(hops);
                out.put_slice(&length(publisher.as_bytes()));
                out.put_slice(publisher.as_bytes());
                put_parts(parts, out);
            }
        }
    }

    /// Parses and consumes one frame. A message's parts are the frame's last bytes. Returns `None` if the
    /// frame is invalid.
    pub(super) fn take(bytes: &mut &'a [u8]) -> Option<Self> {
        let number = |bytes: &mut &[u8]| bytes.try_get_u64().ok();
        Some(match bytes.try_get_u8().ok()? {
            HELLO => Self::Hello { epoch: number(bytes)?, has_published: bytes.try_get_u8().ok()? != 0 },
            COUNT => Self::Count { id: number(bytes)?, offered: number(bytes)? },
            MESSAGE => {
                let length = take_length(bytes)?;
                Self::Message { picked: bytes.split_off(..length)?, parts: take_parts(bytes)? }
            }
            LAST => Self::Last { id: number(bytes)?, unix_ms: number(bytes)?, parts: take_parts(bytes)? },
            PASSED => {
                let (id, hops, length) = (number(bytes)?, bytes.try_get_u8().ok()?, take_length(bytes)?);
                let publisher =
                    str::from_utf8(bytes.split_off(..length)?).ok().filter(|name| is_short(name))?;
                Self::Passed { id, hops, publisher, parts: take_parts(bytes)? }
            }
            _ => return None,
        })
    }
}

/// Encodes a length in three bytes, which is enough for every length within the limits.
fn length(of: &[u8]) -> [u8; 3] {
    let [.., high, middle, low] = of.len().to_be_bytes();
    [high, middle, low]
}

fn take_length(bytes: &mut &[u8]) -> Option<usize> {
    let (length, rest) = bytes.split_first_chunk::<3>()?;
    *bytes = rest;
    Some(length.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte)))
}

fn put_parts(parts: Parts<'_>, out: &mut Vec<u8>) {
    let pieces = parts.in_order();
    out.extend_from_slice(pieces.map(length).as_flattened());
    for piece in pieces {
        out.extend_from_slice(piece);
    }
}

fn take_parts<'a>(bytes: &mut &'a [u8]) -> Option<Parts<'a>> {
    let lengths = [take_length(bytes)?, take_length(bytes)?, take_length(bytes)?, take_length(bytes)?];
    let [topic, reply_to, headers, payload] = lengths.map(|length| bytes.split_off(..length));
    let (topic, reply_to) = (str::from_utf8(topic?).ok()?, str::from_utf8(reply_to?).ok()?);
    let parts = Parts { topic, reply_to, headers: headers?, payload: payload? };
    parts.check().is_ok().then_some(parts)
}
