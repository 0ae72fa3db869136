//! Reads and writes the MessagePack of frames, and leaves the values in them encoded. Pure.

use std::{collections::BTreeMap, time::Duration};

use bytes::{Buf as _, Bytes};
use qmesh::Codec;
use rmp::Marker;
use serde::{Serialize, de::DeserializeOwned};

/// The encoding of nil.
pub(crate) const NIL: Bytes = Bytes::from_static(&[0xc0]);
/// The integers below this are exact in JavaScript, which writes the larger ones as floats.
const EXACT_FLOATS: f64 = 9_007_199_254_740_992.0;

/// A violation of the protocol.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Malformed(pub(crate) String);

pub(crate) type Parsed<T> = Result<T, Malformed>;

/// The remaining elements of an array, or the remaining keys and values of a map.
#[derive(Debug)]
pub(crate) struct Elements {
    bytes: Bytes,
    count: u64,
}

/// The values of a map, still encoded. Those that are missing are nil.
pub(crate) struct Fields(BTreeMap<String, Bytes>);

/// Appends elements to a frame.
pub(crate) struct Writer<'a>(pub(crate) &'a mut Vec<u8>);

/// A non-negative integer, which may have been written as a float. A fraction is rounded up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize)]
#[serde(try_from = "f64")]
pub(crate) struct Number(pub(crate) u64);

impl Elements {
    pub(crate) fn of_array(mut bytes: Bytes) -> Parsed<Self> {
        let count = rmp::decode::read_array_len(&mut (&mut bytes).reader());
        Ok(Self { count: count.map_err(|_other| expected("an array"))?.into(), bytes })
    }

    pub(crate) fn of_map(mut bytes: Bytes) -> Parsed<Self> {
        let count = rmp::decode::read_map_len(&mut (&mut bytes).reader());
        Ok(Self { count: 2 * u64::from(count.map_err(|_other| expected("a map"))?), bytes })
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The next element, still encoded. Elements that are missing at the end are nil.
    pub(crate) fn value(&mut self) -> Parsed<Bytes> {
        let Some(count) = self.count.checked_sub(1) else { return Ok(NIL) };
        let length = length_of_value(&self.bytes).ok_or_else(|| expected("a complete value"))?;
        self.count = count;
        Ok(self.bytes.split_to(length))
    }

    /// Like [`value`](Self::value), but `None` for nil.
    pub(crate) fn optional(&mut self) -> Parsed<Option<Bytes>> {
        Ok(Some(self.value()?).filter(|value| *value != NIL))
    }

    pub(crate) fn rest(mut self) -> Parsed<Vec<Bytes>> {
        let mut values = Vec::new();
        while !self.is_empty() {
            values.push(self.value()?);
        }
        Ok(values)
    }

    pub(crate) fn read<T: DeserializeOwned>(&mut self) -> Parsed<T> {
        decode(&self.value()?)
    }

    pub(crate) fn number(&mut self) -> Parsed<u64> {
        self.read().map(|Number(number)| number)
    }
}

impl Fields {
    pub(crate) fn of(map: Bytes) -> Parsed<Self> {
        let (mut entries, mut fields) = (Elements::of_map(map)?, BTreeMap::new());
        while !entries.is_empty() {
            fields.insert(entries.read()?, entries.value()?);
        }
        Ok(Self(fields))
    }

    pub(crate) fn value(&self, key: &str) -> Bytes {
        self.0.get(key).cloned().unwrap_or(NIL)
    }

    pub(crate) fn read<T: DeserializeOwned>(&self, key: &str) -> Parsed<T> {
        decode(&self.value(key)).map_err(|why| Malformed(format!("`{key}`: {why}")))
    }
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Parsed<T> {
    Codec::MessagePack.decode(bytes).map_err(|why| Malformed(why.to_string()))
}

/// Encodes one of the protocol's own maps.
pub(crate) fn encode(value: &impl Serialize) -> Bytes {
    let mut bytes = Vec::new();
    Writer(&mut bytes).value(value);
    bytes.into()
}

fn expected(what: &str) -> Malformed {
    Malformed(format!("expected {what}"))
}

/// The length of the value at the start of `bytes`, unless it is incomplete.
fn length_of_value(bytes: &[u8]) -> Option<usize> {
    fn length(rest: &mut &[u8], width: usize) -> Option<u64> {
        Some(rest.split_off(..width)?.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
    }
    let (rest, mut values) = (&mut &*bytes, 1_u64);
    while values > 0 {
        let (skipped, members) = match Marker::from_u8(*rest.split_off_first()?) {
            Marker::FixPos(_) | Marker::FixNeg(_) | Marker::Null | Marker::True | Marker::False => (0, 0),
            Marker::U8 | Marker::I8 => (1, 0),
            Marker::U16 | Marker::I16 => (2, 0),
            Marker::U32 | Marker::I32 | Marker::F32 => (4, 0),
            Marker::U64 | Marker::I64 | Marker::F64 => (8, 0),
            Marker::FixStr(bytes) => (bytes.into(), 0),
            Marker::Str8 | Marker::Bin8 => (length(rest, 1)?, 0),
            Marker::Str16 | Marker::Bin16 => (length(rest, 2)?, 0),
            Marker::Str32 | Marker::Bin32 => (length(rest, 4)?, 0),
            Marker::FixArray(items) => (0, items.into()),
            Marker::Array16 => (0, length(rest, 2)?),
            Marker::Array32 => (0, length(rest, 4)?),
            Marker::FixMap(entries) => (0, 2 * u64::from(entries)),
            Marker::Map16 => (0, 2 * length(rest, 2)?),
            Marker::Map32 => (0, 2 * length(rest, 4)?),
            // The conversion rejects an extension, which fails only its own call.
            Marker::FixExt1 => (2, 0),
            Marker::FixExt2 => (3, 0),
            Marker::FixExt4 => (5, 0),
            Marker::FixExt8 => (9, 0),
            Marker::FixExt16 => (17, 0),
            Marker::Ext8 => (length(rest, 1)? + 1, 0),
            Marker::Ext16 => (length(rest, 2)? + 1, 0),
            Marker::Ext32 => (length(rest, 4)? + 1, 0),
            Marker::Reserved => return None,
        };
        rest.split_off(..usize::try_from(skipped).ok()?)?;
        values = (values - 1).checked_add(members)?;
    }
    Some(bytes.len() - rest.len())
}

// === impl Writer, Number ===

impl Writer<'_> {
    pub(crate) fn array(&mut self, length: u8) -> &mut Self {
        self.0.push(Marker::FixArray(length).to_u8());
        self
    }

    pub(crate) fn map(&mut self, length: u8) -> &mut Self {
        self.0.push(Marker::FixMap(length).to_u8());
        self
    }

    /// Appends an encoded value.
    pub(crate) fn encoded(&mut self, value: &[u8]) -> &mut Self {
        self.0.extend_from_slice(value);
        self
    }

    pub(crate) fn value(&mut self, value: &(impl Serialize + ?Sized)) -> &mut Self {
        Codec::MessagePack.append(value, self.0).expect("the protocol's own types can be encoded");
        self
    }
}

impl Number {
    pub(crate) const fn millis(self) -> Duration {
        Duration::from_millis(self.0)
    }
}

impl TryFrom<f64> for Number {
    type Error = &'static str;

    #[expect(clippy::cast_possible_truncation, reason = "the range is checked")]
    fn try_from(number: f64) -> Result<Self, Self::Error> {
        let is_in_range = (0.0..EXACT_FLOATS).contains(&number);
        is_in_range.then(|| Self(number.ceil() as u64)).ok_or("expected a number from 0 to 2^53")
    }
}
