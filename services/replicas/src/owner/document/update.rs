//! A strict parser for Yjs updates in encoding 1. yrs trusts its input, so it sees only what has passed here. Pure.

use std::{collections::BTreeMap, ops::Range};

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

/// A client, and a position in its insertions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Id {
    pub(super) client: u64,
    pub(super) clock: u32,
}

pub(super) struct Update<'a> {
    /// The consecutive blocks of each client.
    pub(super) blocks: BTreeMap<u64, Vec<Block<'a>>>,
    pub(super) deletions: BTreeMap<u64, Vec<Range<u32>>>,
    /// The estimated memory that it takes in a document.
    pub(super) weight: usize,
}

pub(super) struct Block<'a> {
    pub(super) clocks: Range<u32>,
    pub(super) encoded: &'a [u8],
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

pub(super) fn parse(bytes: &[u8], weight_max: usize) -> Result<Update<'_>, Error> {
    let mut parser = Parser { input: Decoder(bytes), weight: 0, weight_max };
    parser.charge(bytes.len() * BYTE_WEIGHT)?;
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
    Ok(Update { blocks, deletions, weight: parser.weight })
}

pub(super) fn parse_state_vector(bytes: &[u8]) -> Result<StateVector, Error> {
    let (mut input, mut vector) = (Decoder(bytes), StateVector::default());
    for _ in 0..input.count()? {
        let Id { client, clock } = id(&mut input)?;
        vector.set_max(ClientID::new(client), clock);
    }
    Ok(vector)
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

impl<'a> Parser<'a> {
    fn charge(&mut self, weight: usize) -> Result<(), Error> {
        self.weight += weight;
        let too_large = || Error::Limit("the update is larger than a document may be".to_owned());
        (self.weight <= self.weight_max).then_some(()).ok_or_else(too_large)
    }

    fn block(&mut self, clock: u32) -> Result<Block<'a>, Error> {
        self.charge(BLOCK_WEIGHT)?;
        let (start, info) = (self.input.0, self.input.byte()?);
        let (mut origins, mut place) = ([None; 2], None);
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
                self.content(info & 0x1f)?
            }
        };
        if length == 0 {
            return Err(malformed("a block is empty"));
        }
        let encoded = &start[..start.len() - self.input.0.len()];
        let merge_bytes = match info & 0x1f {
            4 => 3,
            8 => 32,
            _ => 0,
        };
        Ok(Block { clocks: clock..advance(clock, length)?, encoded, content, merge_bytes, origins, place })
    }

    /// Reads an item's content, and returns its length in clocks.
    fn content(&mut self, kind: u8) -> Result<(Content, u64), Error> {
        let length = match kind {
            1 => return Ok((Content::Deleted, self.input.number()?)),
            2 => return Err(unsupported("JSON content of an early version of Yjs")),
            3 => self.input.bytes().map(|_| 1)?,
            4 => self.input.text()?.encode_utf16().count(),
            5 => self.json().map(|()| 1)?,
            6 => self.input.text().and_then(|_key| self.json()).map(|()| 1)?,
            7 => return self.shared_type().map(|()| (Content::Type, 1)),
            8 => {
                let count = self.input.count()?;
                (0..count).try_for_each(|_| self.value(0)).map(|()| count)?
            }
            9 => return Err(unsupported("a subdocument")),
            _ => return Err(malformed("an item is of an unknown kind")),
        };
        Ok((Content::Plain, length as u64))
    }

    fn shared_type(&mut self) -> Result<(), Error> {
        match self.input.byte()? {
            0 | 1 | 2 | 4 | 6 => {}
            3 => self.input.text().map(drop)?,
            _ => return Err(unsupported("an XML hook or an unknown shared type")),
        }
        self.charge(2 * BLOCK_WEIGHT)
    }

    /// serde_json limits the nesting.
    fn json(&mut self) -> Result<(), Error> {
        let parsed = yrs::Any::from_json(self.input.text()?);
        parsed.map(drop).map_err(|_invalid| malformed("an embed or a format is not JSON"))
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
            116 => self.input.bytes().map(drop)?,
            117 | 118 if depth == PLAIN_DEPTH_MAX => {
                return Err(Error::Limit(format!("a value is nested deeper than {PLAIN_DEPTH_MAX} levels")));
            }
            tag @ (117 | 118) => {
                for _ in 0..self.input.count()? {
                    if tag == 118 {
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
