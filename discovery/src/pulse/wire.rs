//! The messages of the pulse protocol, and their encoding. Numbers are big-endian, and no bytes may
//! follow a message.

use std::{sync::Arc, time::Duration};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use qmesh_transport::NodeId;

use crate::{Rejection, config::MESSAGE_BYTES_MAX};

/// Maximum number of buckets (groups of nodes whose ids share a prefix). The first byte of an id determines
/// its bucket. A pulse with more buckets is dropped and counted.
pub(super) const BUCKETS_MAX: usize = 256;

/// Maximum `prefix_bits`, the number of leading bits of an id that determine its bucket. A message with a
/// longer prefix is dropped and counted.
const SPLIT_MAX: u8 = 8;

/// The size of an entry: id, generation, version, age.
pub(super) const ENTRY_BYTES: usize = 16 + 8 + 8 + 1;

/// The size in bytes of the fixed part of a `Records` message: kind, unit, purpose, and two counts.
const RECORDS_HEADER_BYTES: usize = 1 + 4 + 1 + 2 + 2;

/// A message from one node to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Message {
    /// The live nodes, and when each was last heard from. Only a receiver that knows the same nodes can use
    /// it.
    Pulse(Pulse),
    /// The response to a pulse: one entry per node for the buckets whose hashes differed.
    Detail(Detail),
    /// Records, and the ids of nodes whose records are wanted.
    Records(Records),
}

/// The live nodes in buckets. The number of buckets is a power of two, and the first bits of an
/// id determine its bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Pulse {
    pub(super) unit: AgeUnit,
    /// Whether the receiver should respond with its own pulse, because it would not otherwise send one soon.
    pub(super) wants_response: bool,
    pub(super) buckets: Vec<Bucket>,
}

/// The live nodes of a bucket, in the order of their ids. The ids are not sent, because a receiver with the
/// same members can identify each node by its position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Bucket {
    /// A hash of the ids and generations, which identifies the bucket's members.
    pub(super) members_hash: u32,
    /// A hash that also covers the versions, which identifies their records.
    pub(super) records_hash: u32,
    pub(super) ages: Vec<Age>,
}

/// One entry per node for the buckets whose hashes differed from the hashes in a pulse.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Detail {
    pub(super) unit: AgeUnit,
    /// How many leading bits of an id determine its bucket.
    pub(super) prefix_bits: u8,
    /// The indices of the buckets that `entries` covers, in ascending order.
    pub(super) buckets: Vec<u8>,
    pub(super) entries: Vec<Entry>,
}

/// Records for the receiver, and a request for other records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Records {
    pub(super) unit: AgeUnit,
    pub(super) purpose: Purpose,
    /// The nodes whose records the sender requests.
    pub(super) wanted: Vec<NodeId>,
    pub(super) records: Vec<SentRecord>,
}

/// A record as it is sent, and how long ago its node was last heard from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SentRecord {
    pub(super) entry: Entry,
    /// The record in its signed and encoded form.
    pub(super) text: Arc<str>,
}

/// The records that fit into one message.
pub(super) struct RecordBatch {
    pub(super) records: Vec<SentRecord>,
    /// Whether no record was left out.
    pub(super) is_complete: bool,
}

/// Why records are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The peer asked for them, or seems to lack them.
    Response,
    /// Like `Response`, but some records did not fit.
    TruncatedResponse,
    /// The records are new. A receiver that lacked them forwards them to its neighbours.
    News,
}

/// The id and record version of a node, and how long ago it was last heard from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) id: NodeId,
    pub(super) generation: u64,
    pub(super) version: u64,
    pub(super) age: Age,
}

/// The unit of the ages in a message, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AgeUnit(u32);

/// How long ago a node was last heard from, in multiples of an [`AgeUnit`]. Each hop adds the time that the
/// message may have taken, so that circulating reports cannot keep a dead node alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Age(pub(super) u8);

impl Message {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        match self {
            Self::Pulse(pulse) => {
                out.put_u8(1);
                out.put_u32(pulse.unit.0);
                out.put_u8(pulse.wants_response.into());
                out.put_u8(u8::try_from(pulse.buckets.len().ilog2()).expect("there are 256 buckets at most"));
                for bucket in &pulse.buckets {
                    out.put_u32(bucket.members_hash);
                    out.put_u32(bucket.records_hash);
                    put_count(&mut out, bucket.ages.len());
                    out.extend(bucket.ages.iter().map(|age| age.0));
                }
            }
            Self::Detail(detail) => {
                out.put_u8(2);
                out.put_u32(detail.unit.0);
                out.put_u8(detail.prefix_bits);
                put_count(&mut out, detail.buckets.len());
                out.put_slice(&detail.buckets);
                put_count(&mut out, detail.entries.len());
                detail.entries.iter().for_each(|entry| entry.put(&mut out));
            }
            Self::Records(records) => {
                out.put_u8(3);
                out.put_u32(records.unit.0);
                out.put_u8(match records.purpose {
                    Purpose::Response => 0,
                    Purpose::TruncatedResponse => 1,
                    Purpose::News => 2,
                });
                put_count(&mut out, records.wanted.len());
                records.wanted.iter().for_each(|id| out.put_slice(id.as_bytes()));
                put_count(&mut out, records.records.len());
                for SentRecord { entry, text } in &records.records {
                    entry.put(&mut out);
                    put_count(&mut out, text.len());
                    out.put_slice(text.as_bytes());
                }
            }
        }
        out.freeze()
    }

    pub(super) fn decode(mut bytes: Bytes) -> Result<Self, Rejection> {
        if bytes.len() > MESSAGE_BYTES_MAX {
            return Err(Rejection::Oversize);
        }
        let message = decode(&mut bytes).filter(|_| bytes.is_empty());
        message.ok_or(Rejection::Malformed)
    }
}

fn decode(bytes: &mut Bytes) -> Option<Message> {
    let kind = bytes.try_get_u8().ok()?;
    let unit = AgeUnit(bytes.try_get_u32().ok()?);
    Some(match kind {
        1 => {
            let wants_response = match bytes.try_get_u8().ok()? {
                0 => false,
                1 => true,
                _ => return None,
            };
            let prefix_bits = u32::from(bytes.try_get_u8().ok()?);
            let count = 1_usize.checked_shl(prefix_bits).filter(|count| *count <= BUCKETS_MAX)?;
            let buckets = (0..count).map(|_| bucket(bytes)).collect::<Option<_>>()?;
            Message::Pulse(Pulse { unit, wants_response, buckets })
        }
        2 => {
            let prefix_bits = bytes.try_get_u8().ok().filter(|prefix_bits| *prefix_bits <= SPLIT_MAX)?;
            let buckets = get_counted(bytes, 1)?.to_vec();
            let within = |bucket: &u8| usize::from(*bucket) < 1 << prefix_bits;
            // Require each bucket once and in order, so that every content has exactly one
            // encoding.
            if !buckets.iter().all(within) || !buckets.is_sorted_by(|a, b| a < b) {
                return None;
            }
            let mut entries = get_counted(bytes, ENTRY_BYTES)?;
            let count = entries.len() / ENTRY_BYTES;
            let entries = (0..count).map(|_| Entry::get(&mut entries)).collect::<Option<_>>()?;
            Message::Detail(Detail { unit, prefix_bits, buckets, entries })
        }
        3 => {
            let purpose = match bytes.try_get_u8().ok()? {
                0 => Purpose::Response,
                1 => Purpose::TruncatedResponse,
                2 => Purpose::News,
                _ => return None,
            };
            let mut wanted = get_counted(bytes, 16)?;
            let count = wanted.len() / 16;
            let wanted = (0..count).map(|_| get_id(&mut wanted)).collect::<Option<_>>()?;
            let count = bytes.try_get_u16().ok()?;
            let records = (0..count).map(|_| record(bytes)).collect::<Option<_>>()?;
            Message::Records(Records { unit, purpose, wanted, records })
        }
        _ => return None,
    })
}

fn bucket(bytes: &mut Bytes) -> Option<Bucket> {
    let (members_hash, records_hash) = (bytes.try_get_u32().ok()?, bytes.try_get_u32().ok()?);
    let ages = get_counted(bytes, 1)?.iter().map(|age| Age(*age)).collect();
    Some(Bucket { members_hash, records_hash, ages })
}

fn record(bytes: &mut Bytes) -> Option<SentRecord> {
    let entry = Entry::get(bytes)?;
    let text = get_counted(bytes, 1)?;
    Some(SentRecord { entry, text: str::from_utf8(&text).ok()?.into() })
}

/// Reads a count, and then that many items of `size` bytes.
fn get_counted(bytes: &mut Bytes, size: usize) -> Option<Bytes> {
    let length = usize::from(bytes.try_get_u16().ok()?) * size;
    (length <= bytes.len()).then(|| bytes.split_to(length))
}

fn get_id(bytes: &mut Bytes) -> Option<NodeId> {
    let mut id = [0; 16];
    bytes.try_copy_to_slice(&mut id).ok()?;
    Some(NodeId::from_bytes(id))
}

fn put_count(out: &mut BytesMut, count: usize) {
    out.put_u16(u16::try_from(count).expect("every count fits, since a message is under 64 KiB"));
}

// === impl Entry ===

impl Entry {
    /// The numbers that order the records of a node.
    pub(super) const fn order(&self) -> (u64, u64) {
        (self.generation, self.version)
    }

    fn put(&self, out: &mut BytesMut) {
        out.put_slice(self.id.as_bytes());
        out.put_u64(self.generation);
        out.put_u64(self.version);
        out.put_u8(self.age.0);
    }

    fn get(bytes: &mut Bytes) -> Option<Self> {
        let id = get_id(bytes)?;
        let (generation, version) = (bytes.try_get_u64().ok()?, bytes.try_get_u64().ok()?);
        Some(Self { id, generation, version, age: Age(bytes.try_get_u8().ok()?) })
    }
}

// === impl Records ===

impl Records {
    /// Collects the records that fit into one message. `wanted` is the number of requested node ids that the
    /// message also contains.
    pub(super) fn fit(wanted: usize, records: impl Iterator<Item = SentRecord>) -> RecordBatch {
        let mut free_bytes = MESSAGE_BYTES_MAX - RECORDS_HEADER_BYTES - wanted * 16;
        let mut batch = RecordBatch { records: Vec::new(), is_complete: true };
        for record in records {
            let record_bytes = ENTRY_BYTES + 2 + record.text.len();
            batch.is_complete &= record_bytes <= free_bytes;
            if batch.is_complete {
                free_bytes -= record_bytes;
                batch.records.push(record);
            }
        }
        batch
    }
}

// === impl AgeUnit ===

impl AgeUnit {
    /// Chooses the unit for ages up to `limit`. The unit is small compared to the gossip interval, but should
    /// be at least the usual latency of a message.
    pub(super) fn new(interval: Duration, limit: Duration) -> Self {
        let unit = (interval / 8).max(limit / 250).as_millis().max(1);
        Self(u32::try_from(unit).unwrap_or(u32::MAX))
    }

    /// Encodes an age, rounded up, plus one unit for the message's transit time. A forwarded age is therefore
    /// never too low, as long as a message takes at most one unit. Slower messages delay failure detection.
    pub(super) fn encode_age(self, age: Duration) -> Age {
        let units = age.as_millis() / u128::from(self.0.max(1)) + 2;
        u8::try_from(units).map_or(Age::NEVER, Age)
    }

    /// Decodes an age.
    pub(super) fn decode_age(self, age: Age) -> Option<Duration> {
        (age != Age::NEVER).then(|| Duration::from_millis(u64::from(self.0) * u64::from(age.0)))
    }
}

// === impl Age ===

impl Age {
    /// The age of the sender itself.
    pub(super) const NOW: Self = Self(0);
    /// The age of a node that is not known to be alive.
    pub(super) const NEVER: Self = Self(u8::MAX);
}

#[cfg(test)]
mod tests;
