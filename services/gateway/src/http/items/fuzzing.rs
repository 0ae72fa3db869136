//! The fuzz target for the items of an upload.

use bytes::Bytes;
use qmesh_ingress::budget::Budget;

use super::splitter::{Framing, ItemError, Splitter};

const ITEM_BYTES_MAX: usize = 100;

/// The first byte is a chunk size, and the rest is a body. Checks that the items, in both framings, do not
/// depend on the chunk size.
///
/// # Panics
/// The items differ or exceed their limit, or memory stays reserved.
pub fn gateway_upload(bytes: &[u8]) {
    let Some((size, body)) = bytes.split_first() else { return };
    let budget = Budget::new(1 << 20);
    for framing in [Framing::Lines, Framing::Envelopes] {
        let whole = split(&budget, framing, body, usize::MAX);
        assert_eq!(split(&budget, framing, body, usize::from(*size) + 1), whole);
        assert_eq!(budget.used(), 0);
    }
}

/// Returns the items, each followed by a line break.
fn split(budget: &Budget, framing: Framing, body: &[u8], chunk_bytes: usize) -> Result<Vec<u8>, ItemError> {
    let (mut splitter, mut items) = (Splitter::new(framing, ITEM_BYTES_MAX, budget.account(())), Vec::new());
    let mut add = |item: Bytes| {
        assert!(item.len() <= ITEM_BYTES_MAX + 5);
        items.extend(item.iter().chain(b"\n"));
    };
    for chunk in body.chunks(chunk_bytes) {
        splitter.push(Bytes::copy_from_slice(chunk));
        while let Some(item) = splitter.next()? {
            add(item);
        }
    }
    splitter.finish()?.into_iter().for_each(add);
    Ok(items)
}
