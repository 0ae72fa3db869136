//! The stored form of a reply: the digest of its request, its status, and its body as on the wire. Pure.
//!
//! The checksum is the first field of the Protobuf message with which the body starts: a failure, or the response
//! metadata. Nodes of commit a7e3c939 skip that field, and do not write it.

use bytes::Bytes;
use xxhash_rust::xxh3::Xxh3Default;

use crate::{
    call::{Failure, notes::ResponseMetadata},
    service::RawReply,
    wire::{failure_code, frame::status, notes},
};

const REPLY_HEAD_BYTES: usize = 9;
/// The Protobuf tag of the checksum: the `fixed64` with the highest field number.
const CHECKSUM_TAG: [u8; 5] = [0xf9, 0xff, 0xff, 0xff, 0x0f];

#[derive(Debug)]
pub(super) struct Reply {
    /// The digest of the request.
    pub(super) digest: u64,
    pub(super) result: Result<RawReply, Failure>,
    pub(super) metadata: ResponseMetadata,
}

impl Reply {
    /// Encodes the reply `id` of the entity `key`.
    pub(super) fn encode(self, key: &str, id: &str) -> Bytes {
        let mut head = self.digest.to_le_bytes().to_vec();
        let rest = match self.result {
            Err(failure) => {
                head.push(status::FAILURE);
                failure_code::encode(&failure)
            }
            Ok(reply) => {
                let (length, fields) =
                    notes::encode_after(CHECKSUM_TAG.len() + size_of::<u64>(), self.metadata);
                head.push(reply.status | status::NOTED);
                head.extend(length);
                [&fields[..], &reply.body].concat()
            }
        };
        [&head[..], &CHECKSUM_TAG, &checksum([key.as_bytes(), id.as_bytes(), &head, &rest]), &rest]
            .concat()
            .into()
    }

    /// Returns `None` if the reply is damaged.
    pub(super) fn decode(key: &str, id: &str, stored: &Bytes) -> Option<Self> {
        // The search relies on neither the status nor the length, which may be damaged.
        let mut splits =
            (REPLY_HEAD_BYTES..=REPLY_HEAD_BYTES + 3).filter_map(|at| stored.split_at_checked(at));
        if let Some((head, rest)) =
            splits.find_map(|(head, rest)| Some((head, rest.strip_prefix(&CHECKSUM_TAG)?)))
        {
            let (sum, rest) = rest.split_first_chunk()?;
            (*sum == checksum([key.as_bytes(), id.as_bytes(), head, rest])).then_some(())?;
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
        Some(Self { digest: u64::from_le_bytes(*digest), result, metadata })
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
        Reply { digest: 1, result, metadata: ResponseMetadata::default() }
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
    fn a_reply_without_a_checksum_opens() {
        assert_eq!(read("ada", b"\x01\0\0\0\0\0\0\0\0\x64"), Some(format!("{:?}", reply(Ok(b"\x64")))));
    }
}
