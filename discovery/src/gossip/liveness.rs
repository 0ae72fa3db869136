//! The wire format of the failure detector's one message. It has chitchat's header, with a type that chitchat
//! does not use.
//!
//! ```text
//! message = 45139 u16, 0 u8, 64 u8, request u8, view u64, alive ids, roll call u64, present ids
//! ids     = count u16, { 16 bytes }                                      integers are little-endian
//! ```

use std::collections::BTreeSet;

use bytes::{Buf, BufMut};
use qmesh_transport::NodeId;

use crate::{Rejection, config::MESSAGE_BYTES_MAX};

const HEADER: [u8; 4] = [0x53, 0xb0, 0, 64];

/// A message between failure detectors. Each part is optional, because a carrier queues only one message per
/// peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Liveness {
    pub(super) request: Request,
    /// A hash of the sender's directory.
    pub(super) view: u64,
    /// The nodes that the sender considers alive; empty if the message does not list them.
    pub(super) alive: BTreeSet<NodeId>,
    /// The number of the sender's roll call.
    pub(super) roll_call: u64,
    /// The nodes that have answered that roll call; empty if the message is not part of one.
    pub(super) present: BTreeSet<NodeId>,
}

/// The action that the sender requests. Each includes the previous one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(super) enum Request {
    #[default]
    Nothing = 0,
    /// Compare the view with your own.
    Compare = 1,
    /// Also respond with your own view.
    Probe = 2,
}

impl Liveness {
    /// Whether the bytes are meant for the failure detector rather than for chitchat.
    pub(super) fn has_header(bytes: &[u8]) -> bool {
        bytes.starts_with(&HEADER)
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, Rejection> {
        if bytes.len() > MESSAGE_BYTES_MAX {
            return Err(Rejection::Oversize);
        }
        bytes.strip_prefix(&HEADER).and_then(Self::decode_body).ok_or(Rejection::Malformed)
    }

    fn decode_body(mut body: &[u8]) -> Option<Self> {
        let requests = [Request::Nothing, Request::Compare, Request::Probe];
        let message = Self {
            request: *requests.get(usize::from(body.try_get_u8().ok()?))?,
            view: body.try_get_u64_le().ok()?,
            alive: take_ids(&mut body)?,
            roll_call: body.try_get_u64_le().ok()?,
            present: take_ids(&mut body)?,
        };
        body.is_empty().then_some(message)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(32 + 16 * (self.alive.len() + self.present.len()));
        out.put_slice(&HEADER);
        out.put_u8(self.request as u8);
        out.put_u64_le(self.view);
        put_ids(&mut out, &self.alive);
        out.put_u64_le(self.roll_call);
        put_ids(&mut out, &self.present);
        out
    }
}

fn take_ids(body: &mut &[u8]) -> Option<BTreeSet<NodeId>> {
    let count = usize::from(body.try_get_u16_le().ok()?);
    let (ids, rest) = body.split_at_checked(count * 16)?;
    *body = rest;
    Some(ids.as_chunks::<16>().0.iter().copied().map(NodeId::from_bytes).collect())
}

fn put_ids(out: &mut Vec<u8>, ids: &BTreeSet<NodeId>) {
    out.put_u16_le(u16::try_from(ids.len()).expect("a list has at most twice `nodes_max` ids"));
    ids.iter().for_each(|id| out.put_slice(id.as_bytes()));
}

#[cfg(test)]
mod tests {
    use qmesh_test_support::golden;

    use super::*;

    #[test]
    fn messages_match_the_golden_vectors() {
        let ids = [NodeId::from_bytes(golden::vector("transport", "node_id").try_into().unwrap())];
        let probe = Liveness { request: Request::Probe, view: 7, ..Liveness::default() };
        let roll_call =
            Liveness { view: 7, alive: ids.into(), roll_call: 3, present: ids.into(), ..Liveness::default() };
        let messages = [("liveness_probe", probe), ("liveness_roll_call", roll_call)];
        golden::compare("liveness", messages.iter().map(|(name, message)| (*name, message.encode())));
        for (name, message) in messages {
            assert_eq!(Liveness::decode(&golden::vector("liveness", name)), Ok(message));
        }
    }

    #[test]
    fn malformed_messages_are_rejected() {
        let mut bytes = golden::vector("liveness", "liveness_roll_call");
        for length in 0..bytes.len() {
            assert_eq!(Liveness::decode(&bytes[..length]), Err(Rejection::Malformed));
        }
        assert_eq!(Liveness::decode(&[&bytes[..], &[0]].concat()), Err(Rejection::Malformed));
        bytes[HEADER.len()] = 3;
        assert_eq!(Liveness::decode(&bytes), Err(Rejection::Malformed));
        bytes.resize(MESSAGE_BYTES_MAX + 1, 0);
        assert_eq!(Liveness::decode(&bytes), Err(Rejection::Oversize));
    }
}
