//! A strict parser for Yjs updates in encoding 1. yrs trusts its input, so it sees only what has passed here. Pure.

use std::{collections::BTreeMap, ops::Range};

use serde::de::IgnoredAny;
use yrs::{ClientID, StateVector};

use crate::{
    error::Error,
    lib0::{Decoder, malformed},
};

/// Maximum nesting of plain values in a document. yrs decodes them recursively.
const PLAIN_DEPTH_MAX: usize = 64;
/// Maximum clock. yrs computes differences of clocks as `i32`.
const CLOCK_MAX: u32 = i32::MAX as u32;
/// The estimated memory for each byte of an update.
const BYTE_WEIGHT: usize = 16;
/// The additional memory for each block. A shared type counts three times.
const BLOCK_WEIGHT: usize = 128;
/// The additional memory for each plain value.
const VALUE_WEIGHT: usize = 32;

const HAS_ORIGIN: u8 = 0x80;
const HAS_RIGHT_ORIGIN: u8 = 0x40;
const HAS_KEY: u8 = 0x20;
pub(super) const KIND_MASK: u8 = 0x1f;

// The kinds of content.
pub(super) const DELETED: u8 = 1;
pub(super) const BINARY: u8 = 3;
const STRING: u8 = 4;
pub(super) const EMBED: u8 = 5;
pub(super) const FORMAT: u8 = 6;
pub(super) const TYPE: u8 = 7;
pub(super) const VALUES: u8 = 8;
pub(super) const SUBDOCUMENT: u8 = 9;

// Some kinds of shared types.
pub(super) const MAP: u8 = 1;
pub(super) const XML_ELEMENT: u8 = 3;
pub(super) const XML_HOOK: u8 = 5;

// Some kinds of plain values.
pub(super) const BYTES_TAG: u8 = 116;
pub(super) const ARRAY_TAG: u8 = 117;
pub(super) const OBJECT_TAG: u8 = 118;

/// A client, and a position in its insertions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Id {
    pub(super) client: u64,
    pub(super) clock: u32,
}

pub(super) struct Update<'a> {
    /// The consecutive blocks of each client.
    pub(super) blocks: BTreeMap<u64, Vec<Block<'a>>>,
    pub(super) deletions: BTreeMap<u64, Vec<Range<u32>>>,
    pub(super) encoded_deletions: &'a [u8],
    /// The estimated memory that it takes in a document.
    pub(super) weight: usize,
}

pub(super) struct Block<'a> {
    pub(super) clocks: Range<u32>,
    pub(super) encoded: &'a [u8],
    /// The end of `encoded`, which has the content. It is not empty.
    pub(super) body: &'a [u8],
    pub(super) weight: usize,
    pub(super) content: Content,
    /// The most bytes that yrs copies for each clock when it merges the block with a neighbour. 0 if it never does.
    pub(super) merge_bytes: u8,
    /// The neighbours at the time of insertion.
    pub(super) origins: [Option<Id>; 2],
    /// The parent, and the key in it. An item with an origin has that origin's instead.
    pub(super) place: Option<(Parent<&'a str>, Option<&'a str>)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Parent<Name> {
    Root(Name),
    Type(Id),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content {
    /// Clocks that the update leaves out.
    Gap,
    /// Deleted content, or garbage if it has no parent.
    Deleted,
    Plain,
    /// A shared type, which can be a parent.
    Type,
}

struct Parser<'a> {
    input: Decoder<'a>,
    weight: usize,
    weight_max: usize,
}

fn unsupported(what: &str) -> Error {
    Error::Invalid(format!("the update has {what}, which qmesh does not support"))
}

/// `weight_max` limits the blocks and values, but not their bytes, which may turn out to be deleted.
pub(super) fn parse(bytes: &[u8], weight_max: usize) -> Result<Update<'_>, Error> {
    let mut parser = Parser { input: Decoder(bytes), weight: 0, weight_max };
    let (mut blocks, mut deletions) = (BTreeMap::new(), BTreeMap::<_, Vec<_>>::new());
    for _ in 0..parser.input.count()? {
        let (count, Id { client, mut clock }) = (parser.input.count()?, id(&mut parser.input)?);
        let mut run = Vec::new();
        for _ in 0..count {
            let block = parser.block(clock)?;
            clock = block.clocks.end;
            run.push(block);
        }
        if blocks.insert(client, run).is_some() {
            return Err(malformed("a client appears twice"));
        }
    }
    let encoded_deletions = parser.input.0;
    for _ in 0..parser.input.count()? {
        let ranges = deletions.entry(client(&mut parser.input)?).or_default();
        for _ in 0..parser.input.count()? {
            parser.charge(BLOCK_WEIGHT)?;
            let start = clock(&mut parser.input)?;
            ranges.push(start..advance(start, parser.input.number()?)?);
        }
    }
    if !parser.input.0.is_empty() {
        return Err(malformed("it continues after its end"));
    }
    Ok(Update { blocks, deletions, encoded_deletions, weight: parser.weight + bytes.len() * BYTE_WEIGHT })
}

pub(super) fn parse_state_vector(bytes: &[u8]) -> Result<StateVector, Error> {
    let (mut input, mut vector) = (Decoder(bytes), StateVector::default());
    for _ in 0..input.count()? {
        let Id { client, clock } = id(&mut input)?;
        vector.set_max(ClientID::new(client), clock);
    }
    Ok(vector)
}

/// Returns the encoding of the next plain value.
pub(super) fn take_value<'a>(input: &mut Decoder<'a>) -> Result<&'a [u8], Error> {
    let mut parser = Parser { input: *input, weight: 0, weight_max: usize::MAX };
    parser.value(0)?;
    input.take(input.0.len() - parser.input.0.len())
}

/// Replaces what yrs rejects in valid JSON: a lone surrogate with U+FFFD, and an integer beyond `i64` with a float.
pub(super) fn json_for_yrs(json: &str) -> String {
    let unit = |at: usize| u16::from_str_radix(json.get(at..at + 6)?.strip_prefix("\\u")?, 16).ok();
    let (mut output, mut copied, mut at, mut is_in_string) = (String::new(), 0, 0, false);
    while let Some(byte) = json.as_bytes().get(at) {
        at += match byte {
            b'\\' => match (unit(at), unit(at + 6)) {
                (Some(0xd800..0xdc00), Some(0xdc00..0xe000)) => 12,
                (Some(0xd800..0xe000), _) => {
                    output.extend([&json[std::mem::replace(&mut copied, at + 6)..at], "\u{fffd}"]);
                    6
                }
                _ => 2,
            },
            b'0'..=b'9' | b'-' if !is_in_string => {
                let length = json[at..].bytes().take_while(|it| b"0123456789+-.eE".contains(it)).count();
                if json[at..at + length].parse::<u64>().is_ok_and(|it| i64::try_from(it).is_err()) {
                    output.extend([&json[std::mem::replace(&mut copied, at + length)..at + length], ".0"]);
                }
                length
            }
            _ => {
                is_in_string ^= *byte == b'"';
                1
            }
        };
    }
    output + &json[copied..]
}

/// Sorts ranges, and joins those that touch.
pub(super) fn merged(ranges: impl Iterator<Item = Range<u32>>) -> Vec<Range<u32>> {
    let mut ranges = Vec::from_iter(ranges.filter(|range| !range.is_empty()));
    ranges.sort_unstable_by_key(|range| range.start);
    ranges.dedup_by(|next, last| {
        let touches = next.start <= last.end;
        last.end = if touches { last.end.max(next.end) } else { last.end };
        touches
    });
    ranges
}

fn client(input: &mut Decoder<'_>) -> Result<u64, Error> {
    // A program can enable a feature of yrs that truncates ids.
    let client = input.number()?;
    (ClientID::new(client).get() == client).then_some(client).ok_or_else(|| unsupported("a long client id"))
}

fn clock(input: &mut Decoder<'_>) -> Result<u32, Error> {
    advance(0, input.number()?)
}

fn id(input: &mut Decoder<'_>) -> Result<Id, Error> {
    Ok(Id { client: client(input)?, clock: clock(input)? })
}

fn advance(clock: u32, length: u64) -> Result<u32, Error> {
    let end = u32::try_from(u64::from(clock) + length).ok().filter(|end| *end <= CLOCK_MAX);
    end.ok_or_else(|| malformed("a clock is too large"))
}

impl Update<'_> {
    /// Appends to a snapshot the blocks that follow it. `encoded_deletions` and `weight` stay as they are.
    pub(super) fn append(&mut self, later: Self) -> Result<(), Error> {
        for (client, blocks) in later.blocks {
            let own = self.blocks.entry(client).or_default();
            let known = own.last().map_or(0, |it| it.clocks.end);
            if blocks.first().is_some_and(|it| it.clocks.start != known) {
                return Err(malformed("its blocks do not follow the document's"));
            }
            own.extend(blocks);
        }
        for (client, ranges) in later.deletions {
            self.deletions.entry(client).or_default().extend(ranges);
        }
        Ok(())
    }
}

impl Block<'_> {
    pub(super) const fn kind(&self) -> u8 {
        self.encoded[0] & KIND_MASK
    }
}

impl<'a> Parser<'a> {
    fn charge(&mut self, weight: usize) -> Result<(), Error> {
        self.weight += weight;
        let too_large = || Error::Limit("the update is larger than a document may be".to_owned());
        (self.weight <= self.weight_max).then_some(()).ok_or_else(too_large)
    }

    fn block(&mut self, clock: u32) -> Result<Block<'a>, Error> {
        let weight_before = self.weight;
        self.charge(BLOCK_WEIGHT)?;
        let (start, info) = (self.input.0, self.input.byte()?);
        let (mut origins, mut place, mut body) = ([None; 2], None, self.input.0);
        let (content, length) = match info {
            0 => (Content::Deleted, self.input.number()?),
            10 => (Content::Gap, self.input.number()?),
            _ => {
                for (origin, flag) in origins.iter_mut().zip([HAS_ORIGIN, HAS_RIGHT_ORIGIN]) {
                    *origin = (info & flag != 0).then(|| id(&mut self.input)).transpose()?;
                }
                if origins == [None; 2] {
                    let parent = match self.input.number()? {
                        0 => Parent::Type(id(&mut self.input)?),
                        1 => Parent::Root(self.input.text()?),
                        _ => return Err(malformed("a parent is of an unknown kind")),
                    };
                    place = Some((parent, (info & HAS_KEY != 0).then(|| self.input.text()).transpose()?));
                }
                body = self.input.0;
                self.content(info & KIND_MASK)?
            }
        };
        if length == 0 {
            return Err(malformed("a block is empty"));
        }
        let [encoded, body] = [start, body].map(|it| &it[..it.len() - self.input.0.len()]);
        let weight = self.weight - weight_before + encoded.len() * BYTE_WEIGHT;
        let merge_bytes = match info & KIND_MASK {
            STRING => 3,
            VALUES => 32,
            _ => 0,
        };
        Ok(Block {
            clocks: clock..advance(clock, length)?,
            encoded,
            body,
            weight,
            content,
            merge_bytes,
            origins,
            place,
        })
    }

    /// Reads an item's content, and returns its length in clocks.
    fn content(&mut self, kind: u8) -> Result<(Content, u64), Error> {
        let length = match kind {
            DELETED => return Ok((Content::Deleted, self.input.number()?)),
            2 => return Err(unsupported("JSON content of an early version of Yjs")),
            BINARY => self.input.bytes().map(|_| 1)?,
            STRING => self.input.text()?.encode_utf16().count(),
            EMBED => self.json().map(|()| 1)?,
            FORMAT => self.input.text().and_then(|_key| self.json()).map(|()| 1)?,
            TYPE => return self.shared_type().map(|()| (Content::Type, 1)),
            VALUES => {
                let count = self.input.count()?;
                (0..count).try_for_each(|_| self.value(0)).map(|()| count)?
            }
            SUBDOCUMENT => {
                self.input.text()?;
                if self.input.0.first() != Some(&OBJECT_TAG) {
                    return Err(malformed("a subdocument has no options"));
                }
                self.value(0).map(|()| 1)?
            }
            _ => return Err(malformed("an item is of an unknown kind")),
        };
        Ok((Content::Plain, length as u64))
    }

    fn shared_type(&mut self) -> Result<(), Error> {
        match self.input.byte()? {
            0 | 1 | 2 | 4 | 6 => {}
            XML_ELEMENT | XML_HOOK => self.input.text().map(drop)?,
            _ => return Err(unsupported("an unknown shared type")),
        }
        self.charge(2 * BLOCK_WEIGHT)
    }

    /// serde_json limits the nesting.
    fn json(&mut self) -> Result<(), Error> {
        let json = self.input.text()?;
        let is_valid = serde_json::from_str::<IgnoredAny>(json).is_ok()
            && yrs::Any::from_json(&json_for_yrs(json)).is_ok();
        is_valid
            .then_some(())
            .ok_or_else(|| malformed("an embed or a format is not JSON, or is nested too deeply"))
    }

    fn value(&mut self, depth: usize) -> Result<(), Error> {
        self.charge(VALUE_WEIGHT)?;
        match self.input.byte()? {
            120 | 121 | 126 | 127 => {}
            125 => {
                let length = self.input.0.iter().take(8).position(|byte| *byte < 0x80);
                self.input.take(1 + length.ok_or_else(|| malformed("an integer is too large"))?)?;
            }
            124 => self.input.take(4).map(drop)?,
            122 | 123 => self.input.take(8).map(drop)?,
            119 => self.input.text().map(drop)?,
            BYTES_TAG => self.input.bytes().map(drop)?,
            ARRAY_TAG | OBJECT_TAG if depth == PLAIN_DEPTH_MAX => {
                return Err(Error::Limit(format!("a value is nested deeper than {PLAIN_DEPTH_MAX} levels")));
            }
            tag @ (ARRAY_TAG | OBJECT_TAG) => {
                for _ in 0..self.input.count()? {
                    if tag == OBJECT_TAG {
                        self.input.text()?;
                    }
                    self.value(depth + 1)?;
                }
            }
            _ => return Err(malformed("a value is of an unknown kind")),
        }
        Ok(())
    }
}
