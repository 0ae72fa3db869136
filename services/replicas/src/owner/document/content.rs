//! Rewrites the content of an update's items. Pure.
//!
//! yrs changes the values that it decodes: it reorders keys, converts numbers, and rejects some JSON. Merging does
//! not depend on values, so the owner's document holds them *sealed*, as the bytes that their writer sent.

use std::collections::BTreeMap;

use super::update::{
    self, BINARY, BYTES_TAG, Block, DELETED, EMBED, FORMAT, KIND_MASK, MAP, SUBDOCUMENT, TYPE, Update,
    VALUES, XML_ELEMENT, XML_HOOK, merged,
};
use crate::{
    error::Error,
    lib0::{Decoder, put_bytes, put_number, put_numbers},
};

/// Makes each plain value a buffer with its encoding. Other opaque content becomes binary, and a hook becomes an
/// element; their bytes and names then start with their real kind.
pub(super) fn seal(bytes: &[u8]) -> Result<Vec<u8>, Error> {
    rewrite(&update::parse(bytes, usize::MAX)?, |_, block, output| {
        let mut input = Decoder(block.body);
        match (block.kind(), block.body[0]) {
            (kind @ (BINARY | EMBED | FORMAT | SUBDOCUMENT), _) => {
                put_bytes(output, &[&[kind], block.body].concat());
                return Ok(BINARY);
            }
            (VALUES, _) => {
                put_number(output, input.number()?);
                while !input.0.is_empty() {
                    output.push(BYTES_TAG);
                    put_bytes(output, update::take_value(&mut input)?);
                }
            }
            (TYPE, XML_ELEMENT | XML_HOOK) => {
                output.push(XML_ELEMENT);
                put_bytes(output, &[input.take(1)?, input.bytes()?].concat());
            }
            _ => output.extend_from_slice(block.body),
        }
        Ok(block.kind())
    })
}

/// Reverses [`seal`].
pub(super) fn unseal(sealed: &[u8]) -> Result<Vec<u8>, Error> {
    rewrite(&update::parse(sealed, usize::MAX)?, |_, block, output| {
        let mut input = Decoder(block.body);
        match (block.kind(), block.body[0]) {
            (BINARY, _) => {
                let mut content = Decoder(input.bytes()?);
                return content.byte().inspect(|_| output.extend_from_slice(content.0));
            }
            (VALUES, _) => {
                put_number(output, input.number()?);
                while input.byte().is_ok() {
                    output.extend_from_slice(input.bytes()?);
                }
            }
            (TYPE, XML_ELEMENT) => {
                let mut name = Decoder(Decoder(&block.body[1..]).bytes()?);
                output.push(name.byte()?);
                put_bytes(output, name.0);
            }
            _ => output.extend_from_slice(block.body),
        }
        Ok(block.kind())
    })
}

/// Drops the content of items that the update itself deletes. A client with an undo manager still sends it.
pub(super) fn without_deleted(update: &Update<'_>) -> Result<Vec<u8>, Error> {
    let deletions = BTreeMap::from_iter(
        update.deletions.iter().map(|(client, it)| (*client, merged(it.iter().cloned()))),
    );
    rewrite(update, |client, block @ Block { clocks, .. }, output| {
        let ranges = deletions.get(&client).map_or(&[][..], Vec::as_slice);
        let range = ranges.get(ranges.partition_point(|it| it.end < clocks.end));
        if block.content == update::Content::Plain && range.is_some_and(|it| it.start <= clocks.start) {
            put_number(output, clocks.len() as u64);
            return Ok(DELETED);
        }
        output.extend_from_slice(block.body);
        Ok(block.kind())
    })
}

/// Converts what an ordinary yrs document cannot decode: some JSON, and hooks, which become maps.
pub(crate) fn for_yrs(bytes: &[u8]) -> Result<Vec<u8>, Error> {
    rewrite(&update::parse(bytes, usize::MAX)?, |_, block, output| {
        let mut input = Decoder(block.body);
        match (block.kind(), block.body[0]) {
            (kind @ (EMBED | FORMAT), _) => {
                if kind == FORMAT {
                    put_bytes(output, input.bytes()?);
                }
                put_bytes(output, update::json_for_yrs(input.text()?).as_bytes());
            }
            (TYPE, XML_HOOK) => output.push(MAP),
            _ => output.extend_from_slice(block.body),
        }
        Ok(block.kind())
    })
}

/// Encodes an update. `content` gets a client and a block, appends the block's new body, and returns its kind.
fn rewrite(
    update: &Update<'_>,
    mut content: impl FnMut(u64, &Block<'_>, &mut Vec<u8>) -> Result<u8, Error>,
) -> Result<Vec<u8>, Error> {
    // Yjs starts with the highest client.
    let (mut output, clients) = (Vec::new(), update.blocks.iter().rev().filter(|(_, it)| !it.is_empty()));
    put_number(&mut output, clients.clone().count() as u64);
    for (client, blocks) in clients {
        put_numbers(&mut output, [blocks.len() as u64, *client, blocks[0].clocks.start.into()]);
        for block in blocks {
            let start = output.len();
            output.extend_from_slice(&block.encoded[..block.encoded.len() - block.body.len()]);
            let kind = content(*client, block, &mut output)?;
            output[start] = output[start] & !KIND_MASK | kind;
        }
    }
    output.extend_from_slice(update.encoded_deletions);
    Ok(output)
}
