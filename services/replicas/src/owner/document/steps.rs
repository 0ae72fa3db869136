//! Applies an update to yrs in short steps, in an order that avoids most of its quadratic work.

use std::{collections::BTreeMap, fmt::Display, ops::Range};

use yrs::{ClientID, ReadTxn as _, TransactionMut, updates::decoder::Decode as _};

use super::{
    cost::{Budget, timed},
    update::{self, Id, Update},
};
use crate::{error::Error, lib0::put_numbers};

/// An update with no more blocks and deletions leaves the order of its splits to yrs.
const UNORDERED_EDITS_MAX: usize = 4;

/// For each client, the sorted clocks before which a run has to be split.
type Splits = BTreeMap<u64, Vec<u32>>;

pub(super) fn too_slow() -> Error {
    Error::Limit(
        "too many concurrent edits conflict; open the document anew, and repeat the edit there".to_owned(),
    )
}

pub(super) fn unapplied(why: impl Display) -> Error {
    Error::Invalid(format!("the update cannot be applied: {why}"))
}

struct Steps<'a, 'doc> {
    transaction: &'a mut TransactionMut<'doc>,
    budget: &'a mut Budget,
}

/// Applies one block or deletion at a time. `order` has the client of each block, with dependencies first.
/// Stops with [`too_slow`] when the budget is spent.
pub(super) fn apply(
    transaction: &mut TransactionMut<'_>,
    update: &Update<'_>,
    order: &[u64],
    budget: &mut Budget,
) -> Result<(), Error> {
    let splits = split_known_runs(transaction, update, budget)?;
    let mut steps = Steps { transaction, budget };
    let mut blocks = BTreeMap::from_iter(update.blocks.iter().map(|(client, it)| (*client, it.iter())));
    for &client in order {
        let block = blocks.get_mut(&client).and_then(Iterator::next).expect("the order has each block once");
        steps.run(&[&numbers([1, 1, client, block.clocks.start.into()]), block.encoded, &[0]].concat())?;
        steps.split(client, inside(splits.get(&client).map_or(&[], Vec::as_slice), &block.clocks))?;
    }
    for (client, ranges) in &update.deletions {
        ranges.iter().try_for_each(|range| steps.delete(*client, range))?;
    }
    Ok(())
}

/// Makes an update's splits in a reader's document, before yrs applies the update as a whole.
pub(crate) fn prepare(transaction: &mut TransactionMut<'_>, update: &[u8]) -> Result<(), Error> {
    split_known_runs(transaction, &update::parse(update, usize::MAX)?, &mut Budget::unlimited()).map(drop)
}

/// Deletes all content. The commit of a partial update could otherwise take quadratic memory to merge its pieces.
pub(super) fn delete_all(transaction: &mut TransactionMut<'_>) -> Result<(), Error> {
    let known = transaction.state_vector();
    let mut steps = Steps { transaction, budget: &mut Budget::unlimited() };
    known.iter().try_for_each(|(client, end)| steps.delete(client.get(), &(0..*end)))
}

/// Returns the splits of an update that no commit undoes, and makes those in the runs that the document has.
fn split_known_runs(
    transaction: &mut TransactionMut<'_>,
    update: &Update<'_>,
    budget: &mut Budget,
) -> Result<Splits, Error> {
    let mut splits = Splits::new();
    let edits = update.blocks.values().map(Vec::len).chain(update.deletions.values().map(Vec::len));
    if edits.sum::<usize>() <= UNORDERED_EDITS_MAX {
        return Ok(splits);
    }
    let state_vector = transaction.state_vector();
    let known = |client: u64| state_vector.get(&ClientID::new(client));
    for (client, blocks) in &update.blocks {
        for block in blocks.iter().filter(|it| it.clocks.start >= known(*client)) {
            if let [Some(left), Some(right)] = block.origins
                && right == (Id { clock: left.clock + 1, ..left })
            {
                splits.entry(right.client).or_default().push(right.clock);
            }
        }
    }
    for (client, ranges) in &update.deletions {
        splits.entry(*client).or_default().extend(ranges.iter().flat_map(|it| [it.start, it.end]));
    }
    let mut steps = Steps { transaction, budget };
    for (client, clocks) in &mut splits {
        clocks.sort_unstable();
        clocks.dedup();
        steps.split(*client, inside(clocks, &(0..known(*client))))?;
    }
    Ok(splits)
}

/// The sorted clocks that have a part of `range` on each side.
fn inside<'a>(clocks: &'a [u32], range: &Range<u32>) -> &'a [u32] {
    let later = &clocks[clocks.partition_point(|it| *it <= range.start)..];
    &later[..later.partition_point(|it| *it < range.end)]
}

fn numbers<const N: usize>(numbers: [u64; N]) -> Vec<u8> {
    let mut output = Vec::with_capacity(8 * N);
    put_numbers(&mut output, numbers);
    output
}

impl Steps<'_, '_> {
    fn run(&mut self, update: &[u8]) -> Result<(), Error> {
        if self.budget.is_spent() {
            return Err(too_slow());
        }
        let update = yrs::Update::decode_v1(update).map_err(unapplied)?;
        let (applied, time) = timed(|| self.transaction.apply_update(update));
        self.budget.charge(time);
        applied.map_err(unapplied)
    }

    fn delete(&mut self, client: u64, clocks: &Range<u32>) -> Result<(), Error> {
        self.run(&numbers([0, 1, client, 1, clocks.start.into(), clocks.len() as u64]))
    }

    /// Each split copies its whole run, so the middle one comes first. An empty deletion only splits.
    fn split(&mut self, client: u64, clocks: &[u32]) -> Result<(), Error> {
        let (left, [middle, right @ ..]) = clocks.split_at(clocks.len() / 2) else { return Ok(()) };
        self.delete(client, &(*middle..*middle))?;
        self.split(client, left)?;
        self.split(client, right)
    }
}
