//! Derives the ids of operations and the nonces of children, so that a restored run derives the same ones. Pure.
//!
//! An operation with known arguments is identified by them. Any other is identified by its *lineage*, which hashes
//! what its branch has seen before it. Neither depends on the order in which other branches have made progress.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use data_encoding::HEXLOWER;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed, xxh3_128};

use crate::{
    contract::Parent,
    fingerprint::mix,
    head::Head,
    journal::{Entry, Journal, Kind},
};

/// Starts the idempotency keys that are unique by construction. A run honours them even after its id is reused.
pub(crate) const UNIQUE_KEY_PREFIX: &str = "qmesh:";
/// A nonce starts with this many digits of a time, by which runs with the same id are ordered.
const NONCE_TIME_DIGITS: usize = 11;

/// The hash of a branch's operations so far, and of the values that have reached it from outside the mesh.
///
/// It leaves out the clock, and the values of calls and children. After a restore, those differ although the effects
/// that follow them do not: a seat has another number, and its price must still be charged only once.
#[derive(Debug)]
pub(crate) struct Lineage(AtomicU64);

impl Lineage {
    pub(crate) const fn new(seed: u64) -> Self {
        Self(AtomicU64::new(seed))
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }

    pub(crate) fn add(&self, value: u64) {
        self.0.store(mix(self.get(), value), Relaxed);
    }

    pub(crate) fn add_operation(&self, entry: &Entry) {
        if !matches!(entry.kind, Kind::Clock | Kind::Mark | Kind::Patch) {
            self.add(xxh3_64(entry.name.as_bytes()));
        }
    }
}

/// The key of an entry that is about to join the journal. Runs of format 1 have none.
pub(crate) fn new_key(head: &Head, journal: &mut Journal, entry: &Entry, lineage: u64) -> String {
    let kind = match entry.kind {
        _ if head.is_format_1() => return String::new(),
        Kind::Step => b's',
        Kind::Call => b'c',
        Kind::Child => b'k',
        Kind::Undo => b'u',
        _ => return String::new(),
    };
    // The journal of a resumed run may lack earlier steps like this one, and have later ones.
    let is_renumbered = head.resumes > 0 && entry.fingerprint == 0 && entry.arguments_hash() != 0;
    let (what, mut earlier) = match entry.arguments_hash() {
        0 => (lineage, 0),
        arguments if is_renumbered => (arguments, *journal.taken_ordinals(entry)),
        arguments => (arguments, journal.count_like(entry)),
    };
    // A resumed run makes its calls anew. A step keeps its key unless its effect may have been undone.
    let round = if entry.fingerprint == 0 { head.compensated_resumes } else { head.resumes };
    loop {
        let numbers =
            [head.info.restarts.into(), round.into(), what, earlier as u64, head.nonce.len() as u64];
        let numbers = numbers.map(u64::to_le_bytes);
        let parts = [numbers.as_flattened(), head.nonce.as_bytes(), &[kind], entry.name.as_bytes()];
        let mut key = digest(&parts.concat());
        while head.rejected_keys.contains(&key) {
            key = key_after(&key);
        }
        if journal.with_key(&key).is_none() {
            if is_renumbered {
                *journal.taken_ordinals(entry) = earlier;
            }
            return key;
        }
        earlier += 1;
    }
}

/// Whether the id of a step comes from the number that it had in a run of format 1.
pub(crate) fn is_numbered(step: &Entry) -> bool {
    step.key.is_empty() || step.key.contains('-')
}

/// A key for an operation of format 1 that must outlast its number.
pub(crate) fn key_for_numbered(head: &Head, number: usize, entry: &Entry) -> String {
    digest(of_operation(head, number, entry).as_bytes())
}

/// The key of an operation that takes the place of one whose key must not be used again.
pub(crate) fn key_after(key: &str) -> String {
    digest(key.as_bytes())
}

fn digest(bytes: &[u8]) -> String {
    HEXLOWER.encode(&xxh3_128(bytes).to_be_bytes())
}

/// The id of an operation, which no other operation of any run has.
pub(crate) fn of_operation(head: &Head, number: usize, entry: &Entry) -> String {
    match (&*entry.key, entry.kind) {
        ("", _) => format!("{}-{}-{number}", head.nonce, head.info.restarts),
        // `Parent::precedes` compares the part before the dash.
        (key, Kind::Child) if head.resumes > 0 => format!("{}r{:08x}-{key}", head.nonce, head.resumes),
        (key, Kind::Child) => format!("{}-{key}", head.nonce),
        (key, _) => key.to_owned(),
    }
}

/// The number of the child that has this [id](of_operation).
pub(crate) fn find_child(head: &Head, journal: &Journal, operation: &str) -> Option<usize> {
    let last = operation.rsplit('-').next()?;
    let number = journal.with_key(last).or_else(|| last.parse().ok())?;
    (number < journal.len() && of_operation(head, number, &journal[number]) == operation).then_some(number)
}

/// The idempotency key of a call.
pub(crate) fn of_call(head: &Head, number: usize, entry: &Entry) -> String {
    match &*entry.key {
        "" => format!("{}-{}", of_operation(head, number, entry), entry.rejections),
        key => format!("{UNIQUE_KEY_PREFIX}{key}-{}", entry.rejections),
    }
}

/// The idempotency key of a request to a run.
pub(crate) fn unique_key(random: u64) -> String {
    format!("{UNIQUE_KEY_PREFIX}{random:016x}")
}

pub(crate) fn nonce(unix_ms: u64, random: u64) -> String {
    format!("{unix_ms:0NONCE_TIME_DIGITS$x}{random:016x}")
}

/// The nonce of a child of this workflow. `input` is the fingerprint of its input.
pub(crate) fn child_nonce(parent: &Parent, workflow: &str, input: u64) -> String {
    let hexadecimal =
        |digits: Option<&str>| digits.and_then(|it| u64::from_str_radix(it, 16).ok()).unwrap_or(0);
    let time = hexadecimal(parent.operation.get(..NONCE_TIME_DIGITS));
    // The child of a resumed parent has to follow the one that it replaces, so that its own children do too.
    let resumes = hexadecimal(parent.operation.split_once('r').and_then(|(_, rest)| rest.split('-').next()));
    let origin = format!("{} {} {workflow}", parent.workflow, parent.operation);
    nonce(time.saturating_add(resumes), xxh3_64_with_seed(origin.as_bytes(), input))
}
