//! Where each item of a document is. With it, an update is checked against the document before yrs sees it. Pure.
//!
//! yrs links items by raw pointers, walks nested types recursively, and buffers without a limit what it cannot
//! apply yet. So an item must lie in the same list as its neighbours, types have a maximum depth, and an update
//! is reduced to the part whose dependencies are present.
//!
//! At a commit, yrs merges the pieces of a run from right to left, and frees them only at the end. That takes
//! quadratic memory, so a run may be split only in a few places where nothing keeps the pieces apart.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap, HashMap, HashSet},
    ops::Range,
};

use super::update::{Block, Content, Id, Parent, Update, merged};
use crate::{
    error::Error,
    lib0::{malformed, put_number, put_numbers},
    limits::within_memory,
};

/// Maximum nesting of shared types in a document.
const TYPE_DEPTH_MAX: u8 = 64;
/// Maximum clients that have ever inserted into a document. Each `Y.Doc` is a client.
const CLIENTS_MAX: usize = 50_000;
/// Maximum memory that yrs may need to merge the blocks of one update. Only `mergeUpdates` of over 13,000
/// consecutive keystrokes reaches it.
const MERGE_BYTES_MAX: u64 = 256 << 20;
/// The same for the splits that earlier updates have made in the same runs. A client that appends without ever
/// receiving accumulates them.
pub(super) const EARLIER_MERGE_BYTES_MAX: u64 = 4 << 30;

#[derive(Default)]
pub(super) struct Structure {
    /// Each client's clocks from 0, without gaps.
    clients: HashMap<u64, Vec<Span>>,
    /// Each parent has one list for its sequence, and one for each key.
    lists: HashMap<Place, List>,
    /// The clocks within runs before which an item has been inserted.
    separated: HashSet<Id>,
    /// The other clocks at which items split a run. Each load of a snapshot makes and undoes all these splits.
    referenced: BTreeSet<Id>,
}

type Place = (Parent<Box<str>>, Option<Box<str>>);

/// A run: consecutive clocks that yrs merges into one item, unless something lies between them.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Span {
    end: u32,
    right_origin: Option<Id>,
    merge_bytes: u8,
    /// `None` for garbage: the content of a deleted type.
    list: Option<List>,
    content: Content,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct List {
    number: usize,
    depth: u8,
    has_key: bool,
}

/// The part of an update that can be applied.
pub(super) struct Admitted {
    pub(super) update: Vec<u8>,
    /// The client of each block, in an order in which they can be applied.
    pub(super) order: Vec<u64>,
    /// Whether nothing was left out for a missing dependency.
    pub(super) is_complete: bool,
}

/// The clocks before which an update splits items.
#[derive(Default)]
struct Splits {
    all: HashSet<Id>,
    /// Those where it inserts an item.
    separated: HashSet<Id>,
    /// Those that do not come from the run's own continuation.
    referenced: Vec<Id>,
}

/// The new blocks of each client, as indices.
type Selection = BTreeMap<u64, Range<usize>>;

impl Structure {
    /// Records the applicable part of an update, and returns it. An error changes nothing. The merges of a stored
    /// update have been checked before.
    pub(super) fn admit(&mut self, update: &Update<'_>, is_stored: bool) -> Result<Admitted, Error> {
        let before = Vec::from_iter(update.blocks.keys().map(|client| (*client, self.clock(*client))));
        let lists = self.lists.len();
        let (mut splits, mut order) = (Splits::default(), Vec::new());
        let added = self.add_all(update, &mut splits, &mut order);
        match added
            .and_then(|it| if is_stored { Ok(it) } else { self.check_merges(update, &splits).map(|()| it) })
        {
            Ok(selection) => {
                self.separated.extend(splits.separated);
                splits.referenced.retain(|id| !self.separated.contains(id) && self.may_split(*id));
                self.referenced.extend(splits.referenced);
                Ok(self.encode(update, &selection, order))
            }
            Err(error) => {
                before.into_iter().for_each(|(client, clock)| self.truncate(client, clock));
                self.lists.retain(|_, list| list.number < lists);
                Err(error)
            }
        }
    }

    /// The weight of the blocks that the document lacks.
    pub(super) fn growth(&self, update: &Update<'_>) -> usize {
        let blocks = update.blocks.iter().flat_map(|(client, blocks)| {
            &blocks[blocks.partition_point(|it| it.clocks.end <= self.clock(*client))..]
        });
        blocks.map(|block| block.weight).sum()
    }

    /// The sorted clients of those blocks.
    pub(super) fn inserting(&self, update: &Update<'_>) -> Vec<u64> {
        let is_new =
            |client: &u64| update.blocks[client].last().is_some_and(|it| it.clocks.end > self.clock(*client));
        update.blocks.keys().copied().filter(is_new).collect()
    }

    /// The first clock that the document lacks.
    fn clock(&self, client: u64) -> u32 {
        self.clients.get(&client).and_then(|spans| spans.last()).map_or(0, |span| span.end)
    }

    fn span(&self, id: Id) -> Span {
        let spans = &self.clients[&id.client];
        spans[spans.partition_point(|span| span.end <= id.clock)]
    }

    /// The clocks of the run that has the clock before `id`.
    fn run_before(&self, id: Id) -> Range<Id> {
        let spans = &self.clients[&id.client];
        let index = spans.partition_point(|span| span.end < id.clock);
        Id { clock: spans[..index].last().map_or(0, |it| it.end), ..id }..Id { clock: spans[index].end, ..id }
    }

    /// Whether a clock is within a run, or will be if its client continues.
    fn may_split(&self, id: Id) -> bool {
        id.clock > 0 && (id < self.run_before(id).end || id.clock == self.clock(id.client))
    }

    fn truncate(&mut self, client: u64, clock: u32) {
        match self.clients.get_mut(&client) {
            Some(spans) if clock > 0 => {
                let last = spans.partition_point(|span| span.end < clock);
                spans.truncate(last + 1);
                spans[last].end = clock;
            }
            _ => drop(self.clients.remove(&client)),
        }
    }

    /// Adds blocks in the order of their dependencies, and otherwise from the highest client down. yrs compares an
    /// item with the concurrent ones of lower clients only.
    fn add_all(
        &mut self,
        update: &Update<'_>,
        splits: &mut Splits,
        order: &mut Vec<u64>,
    ) -> Result<Selection, Error> {
        let known =
            |client, blocks: &[Block<'_>]| blocks.partition_point(|it| it.clocks.end <= self.clock(client));
        let starts = update.blocks.iter().map(|(client, blocks)| (*client, known(*client, blocks)));
        let mut selection: Selection = starts.map(|(client, start)| (client, start..start)).collect();
        let mut ready = BinaryHeap::from_iter(update.blocks.keys().copied());
        // The clients that wait for a clock of another.
        let mut waiting = HashMap::<u64, BinaryHeap<(Reverse<u32>, u64)>>::new();
        while let Some(client) = ready.pop() {
            let selected = selection.entry(client).or_default();
            let Some(block) = update.blocks[&client].get(selected.end) else { continue };
            if block.content == Content::Gap || block.clocks.start > self.clock(client) {
                continue;
            }
            if let Some(missing) = block.dependencies().find(|id| id.clock >= self.clock(id.client)) {
                waiting.entry(missing.client).or_default().push((Reverse(missing.clock), client));
                continue;
            }
            self.add(client, block, splits)?;
            selected.end += 1;
            order.push(client);
            ready.push(client);
            let waiters = waiting.entry(client).or_default();
            while waiters.peek().is_some_and(|(Reverse(clock), _)| *clock < self.clock(client)) {
                ready.extend(waiters.pop().map(|(_, waiter)| waiter));
            }
        }
        Ok(selection)
    }

    fn add(&mut self, client: u64, block: &Block<'_>, splits: &mut Splits) -> Result<(), Error> {
        let clock = self.clock(client);
        // If the start of the block is known, the rest is inserted after it.
        let known_start = (block.clocks.start < clock).then(|| Id { client, clock: clock - 1 });
        let is_garbage = block.place.is_none() && block.origins == [None; 2];
        let mut list = block.place.map(|(parent, key)| self.list(parent, key)).transpose()?.flatten();
        let mut touches_garbage = false;
        for neighbour in block.origins.into_iter().chain([known_start]).flatten().filter(|_| !is_garbage) {
            let other = self.span(neighbour).list;
            touches_garbage |= other.is_none();
            if list.zip(other).is_some_and(|(list, other)| list != other) {
                return Err(malformed("an item's neighbours have different parents"));
            }
            list = list.or(other);
        }
        if list.is_some_and(|list| list.has_key) && block.content == Content::Plain && block.clocks.len() > 1
        {
            return Err(malformed("a key has several values at once"));
        }
        if clock == 0 && self.clients.len() >= CLIENTS_MAX {
            return Err(Error::Limit(format!(
                "{CLIENTS_MAX} clients have edited the document; copy it to a new one"
            )));
        }
        // Yjs makes such an item garbage, and yrs would keep it.
        let list = list.filter(|_| !touches_garbage);
        let Block { content, merge_bytes, origins: [origin, right_origin], .. } = *block;
        let after_origin = known_start.or(origin).map(|id| Id { clock: id.clock + 1, ..id });
        let continues = after_origin == Some(Id { client, clock });
        if list.is_some() {
            splits.all.extend(after_origin.into_iter().chain(right_origin));
            splits.referenced.extend(after_origin.filter(|_| !continues).into_iter().chain(right_origin));
            // Of two concurrent items with the same origin, that of the lower client comes first.
            splits
                .separated
                .extend(after_origin.filter(|id| right_origin == Some(*id) || client < id.client));
        }
        let spans = self.clients.entry(client).or_default();
        let span = Span { end: block.clocks.end, right_origin, merge_bytes, list, content };
        match spans.last_mut() {
            Some(last) if continues && *last == (Span { end: clock, ..span }) => *last = span,
            _ => spans.push(span),
        }
        Ok(())
    }

    /// Undoing a split copies the rest of its run. Deleted content is freed before that.
    fn check_merges(&self, update: &Update<'_>, splits: &Splits) -> Result<(), Error> {
        let deletions = update.deletions.iter().map(|(client, it)| (*client, merged(it.iter().cloned())));
        let deletions = BTreeMap::from_iter(deletions);
        let touches_deletion = |id: Id| {
            let ranges = deletions.get(&id.client).map_or(&[][..], Vec::as_slice);
            ranges.get(ranges.partition_point(|it| it.end < id.clock)).is_some_and(|it| it.start <= id.clock)
        };
        let copied = |&id: &Id| {
            let run = self.span(Id { clock: id.clock.checked_sub(1)?, ..id });
            let is_undone = !self.separated.contains(&id) && !touches_deletion(id);
            is_undone.then(|| u64::from(run.end - id.clock) * u64::from(run.merge_bytes))
        };
        let new = Vec::from_iter(splits.all.difference(&splits.separated).filter(|id| copied(id) > Some(0)));
        let runs = HashSet::<_>::from_iter(new.iter().map(|id| self.run_before(**id)));
        let earlier = runs.into_iter().flat_map(|run| self.referenced.range(run));
        let earlier = earlier.filter(|id| !splits.all.contains(id));
        if earlier.filter_map(copied).sum::<u64>() > within_memory(EARLIER_MERGE_BYTES_MAX) {
            return Err(Error::Limit(
                "too many concurrent edits split one insertion; open the document anew, and repeat the edit there".to_owned()));
        }
        if new.into_iter().filter_map(copied).sum::<u64>() > MERGE_BYTES_MAX {
            let advice = "apply it to a Y.Doc, and send `encodeStateAsUpdate` of that";
            return Err(Error::Limit(format!("the update has too many adjacent pieces; {advice}")));
        }
        Ok(())
    }

    /// Returns `None` if the parent is deleted.
    fn list(&mut self, parent: Parent<&str>, key: Option<&str>) -> Result<Option<List>, Error> {
        let (parent, depth) = match parent {
            Parent::Root(name) => (Parent::Root(name.into()), 0),
            Parent::Type(id) => match self.span(id) {
                Span { list: Some(list), content: Content::Type, .. } => (Parent::Type(id), list.depth + 1),
                Span { list: Some(_), content: Content::Plain, .. } => {
                    return Err(malformed("an item's parent is not a shared type"));
                }
                _ => return Ok(None),
            },
        };
        if depth > TYPE_DEPTH_MAX {
            return Err(Error::Limit(format!("shared types are nested deeper than {TYPE_DEPTH_MAX} levels")));
        }
        let new = List { number: self.lists.len(), depth, has_key: key.is_some() };
        Ok(Some(*self.lists.entry((parent, key.map(Box::from))).or_insert(new)))
    }

    fn encode(&self, update: &Update<'_>, selection: &Selection, order: Vec<u64>) -> Admitted {
        let mut is_complete = selection.iter().all(|(client, new)| new.end == update.blocks[client].len());
        let (mut output, inserting) = (Vec::new(), selection.iter().filter(|(_, new)| !new.is_empty()));
        put_number(&mut output, inserting.clone().count() as u64);
        for (client, new) in inserting {
            let blocks = &update.blocks[client][new.clone()];
            put_numbers(&mut output, [blocks.len() as u64, *client, blocks[0].clocks.start.into()]);
            for Block { clocks, encoded, .. } in blocks {
                if self.span(Id { client: *client, clock: clocks.end - 1 }).list.is_some() {
                    output.extend_from_slice(encoded);
                } else {
                    put_numbers(&mut output, [0, (clocks.end - clocks.start).into()]);
                }
            }
        }
        let mut deletions = Vec::new();
        for (client, ranges) in &update.deletions {
            let clock = self.clock(*client);
            is_complete &= ranges.iter().all(|range| range.end <= clock);
            let known = merged(ranges.iter().map(|range| range.start..range.end.min(clock)));
            deletions.extend((!known.is_empty()).then_some((*client, known)));
        }
        put_number(&mut output, deletions.len() as u64);
        for (client, ranges) in deletions {
            let numbers =
                ranges.iter().flat_map(|range| [range.start, range.end - range.start].map(u64::from));
            put_numbers(&mut output, [client, ranges.len() as u64]);
            put_numbers(&mut output, numbers);
        }
        Admitted { update: output, order, is_complete }
    }
}

impl Block<'_> {
    fn dependencies(&self) -> impl Iterator<Item = Id> {
        let parent = if let Some((Parent::Type(id), _)) = self.place { Some(id) } else { None };
        self.origins.into_iter().chain([parent]).flatten()
    }
}
