//! The stored form of a reply: the digest of its request, its status, and its body as on the wire. Pure.
//!
//! The checksum is the first field of the Protobuf message with which the body starts: a failure, or the response
//! metadata. A reply that 0.1.2 has stored lacks it. The scope, if there is one, is the second field.

use bytes::Bytes;
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64};

use crate::{
    call::{Failure, notes::ResponseMetadata},
    service::RawReply,
    wire::{failure_code, frame::status, notes},
};

const REPLY_HEAD_BYTES: usize = 9;
/// The Protobuf tag of the checksum: the `fixed64` with the highest field number.
const CHECKSUM_TAG: [u8; 5] = [0xf9, 0xff, 0xff, 0xff, 0x0f];
/// The Protobuf tag of the scope: the `fixed64` with the next lower number.
const SCOPE_TAG: [u8; 5] = [0xf1, 0xff, 0xff, 0xff, 0x0f];

/// The hash of a [response's scope](crate::Context::scope_response).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::durable) struct Scope([u8; 8]);

#[derive(Debug)]
pub(in crate::durable) struct Reply {
    /// The digest of the request.
    pub(in crate::durable) digest: u64,
    pub(in crate::durable) result: Result<RawReply, Failure>,
    pub(in crate::durable) metadata: ResponseMetadata,
    pub(in crate::durable) scope: Option<Scope>,
}

impl Scope {
    pub(in crate::durable) fn of(name: &str) -> Self {
        Self(xxh3_64(name.as_bytes()).to_le_bytes())
    }
}

impl Reply {
    /// Encodes the reply `id` of the entity `key`.
    pub(in crate::durable) fn encode(self, key: &str, id: &str) -> Bytes {
        let mut head = self.digest.to_le_bytes().to_vec();
        let scope = self.scope.map(|Scope(hash)| [&SCOPE_TAG[..], &hash].concat()).unwrap_or_default();
        let rest = match self.result {
            Err(failure) => {
                head.push(status::FAILURE);
                [&scope[..], &failure_code::encode(&failure)].concat()
            }
            Ok(reply) => {
                let (length, fields) =
                    notes::encode_after(CHECKSUM_TAG.len() + size_of::<u64>() + scope.len(), self.metadata);
                head.push(reply.status | status::NOTED);
                head.extend(length);
                [&scope[..], &fields, &reply.body].concat()
            }
        };
        [&head[..], &CHECKSUM_TAG, &checksum([key.as_bytes(), id.as_bytes(), &head, &rest]), &rest]
            .concat()
            .into()
    }

    /// Returns `None` if the reply is damaged.
    pub(in crate::durable) fn decode(key: &str, id: &str, stored: &Bytes) -> Option<Self> {
        let mut scope = None;
        // The search relies on neither the status nor the length, which may be damaged.
        let mut splits =
            (REPLY_HEAD_BYTES..=REPLY_HEAD_BYTES + 3).filter_map(|at| stored.split_at_checked(at));
        if let Some((head, rest)) =
            splits.find_map(|(head, rest)| Some((head, rest.strip_prefix(&CHECKSUM_TAG)?)))
        {
            let (sum, rest) = rest.split_first_chunk()?;
            (*sum == checksum([key.as_bytes(), id.as_bytes(), head, rest])).then_some(())?;
            scope = rest.strip_prefix(&SCOPE_TAG).and_then(<[u8]>::first_chunk).copied().map(Scope);
        }
        let ([digest @ .., status], body) = stored.split_first_chunk::<REPLY_HEAD_BYTES>()?;
        let mut result = RawReply::read(*status, stored.slice_ref(body)).ok()?;
        let metadata = match &mut result {
            Ok(RawReply { status, body }) if *status & status::NOTED != 0 => {
                *status ^= status::NOTED;
                notes::take(body).ok()?
            }
            _ => ResponseMetadata::default(),
        };
        Some(Self { digest: u64::from_le_bytes(*digest), result, metadata, scope })
    }
}

fn checksum(parts: [&[u8]; 4]) -> [u8; 8] {
    let mut sum = Xxh3Default::new();
    parts.into_iter().for_each(|part| sum.update(part));
    sum.digest().to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::Reason;

    fn read(key: &str, stored: &[u8]) -> Option<String> {
        Reply::decode(key, "k", &Bytes::copy_from_slice(stored)).map(|reply| format!("{reply:?}"))
    }

    fn reply(result: Result<&'static [u8], Failure>) -> Reply {
        let result = result.map(|body| RawReply { status: status::VALUE, body: body.into() });
        Reply { digest: 1, result, metadata: ResponseMetadata::default(), scope: None }
    }

    #[test]
    fn every_flipped_bit_is_detected_or_harmless() {
        for reply in [reply(Ok(b"\x64")), reply(Err(Failure::unknown(Reason::TooLarge, "large")))] {
            let (expected, stored) = (format!("{reply:?}"), reply.encode("ada", "k"));
            assert_eq!((read("ada", &stored), read("adc", &stored)), (Some(expected.clone()), None));
            for bit in 0..stored.len() * 8 {
                let mut flipped = stored.to_vec();
                flipped[bit / 8] ^= 1 << (bit % 8);
                assert!(read("ada", &flipped).is_none_or(|found| found == expected), "{bit}");
            }
        }
    }

    #[test]
    fn a_scope_is_the_second_field_of_a_value_and_of_a_failure() {
        for (result, at) in [(Ok(&b"\x64"[..]), 23), (Err(Failure::unknown(Reason::TooLarge, "large")), 22)] {
            let scoped = Reply { scope: Some(Scope::of("run 1")), ..reply(result) };
            let expected = format!("{scoped:?}");
            let stored = scoped.encode("ada", "k");
            assert!(stored[at..].starts_with(&SCOPE_TAG));
            assert_eq!(read("ada", &stored), Some(expected));
        }
    }

    #[test]
    fn a_reply_without_a_checksum_opens() {
        assert_eq!(read("ada", b"\x01\0\0\0\0\0\0\0\0\x64"), Some(format!("{:?}", reply(Ok(b"\x64")))));
    }
}
