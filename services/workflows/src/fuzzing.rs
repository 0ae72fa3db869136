//! Fuzz targets. The module exists only in tests and with the feature `__fuzzing`, which is for `fuzz/` alone.

use bytes::Bytes;
use qmesh::Codec;

use crate::{
    export::Export,
    fingerprint,
    head::{Head, History, INPUT_ROW},
    journal,
    limiter::Limiter,
    loss::Loss,
    reading,
    resumption::{self, Point},
};

/// Reads the input as an export, as the row of an entry or a ticket, and as arguments and results.
///
/// # Panics
/// If an entry that was read cannot be stored and read again.
pub fn workflows_journal(bytes: &[u8]) {
    for codec in [Codec::Exact, Codec::Protobuf] {
        fingerprint::of_arguments(codec, bytes);
    }
    fingerprint::of_remote(bytes);
    let (stored, kept) = bytes.split_at(bytes.len() / 2);
    Loss::between(stored, kept);
    drop(reading::decode::<Head>(bytes));
    drop(Limiter::default().load(&[("ticket/0".to_owned(), bytes.to_vec().into())].into()));
    let text = String::from_utf8_lossy(bytes);
    let exported = Export::parse(&text).map_while(Result::ok).map(|export| export.history());
    let rows =
        [(INPUT_ROW.to_owned(), Bytes::from_static(b"\xc0")), (journal::row(0), bytes.to_vec().into())];
    let single = History::read(&Head { entries: 1, ..Head::default() }, &rows.into());
    for History { mut journal, .. } in exported.chain([single]).flatten() {
        for is_remote in [false, true] {
            drop(resumption::cut("", &Head::default(), &journal, Point::Harmless, is_remote));
        }
        (0..journal.len()).for_each(|number| journal.update(number, |_| ()));
        for (_, row) in journal.take_changed_rows() {
            crate::value::decode::<journal::Entry>(&row).expect("a stored entry can be read");
        }
    }
}

#[cfg(test)]
qmesh_test_support::fuzz_test! {
    "workflows_";
    workflows_journal: 4 << 20,
}
