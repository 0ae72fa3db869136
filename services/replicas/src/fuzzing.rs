//! Fuzz targets. The module exists only in tests and with the feature `__fuzzing`, which is for `fuzz/` alone.

use crate::{
    lib0::Decoder,
    owner::document::checked::{CheckedDoc, Rejection},
};

/// Applies updates to one document, each preceded by its length.
///
/// # Panics
/// If yrs fails on an update that passed the checks, or if the document cannot be loaded from its log or snapshot.
pub fn replicas_update(bytes: &[u8]) {
    let (mut input, mut doc, mut log) = (Decoder(bytes), CheckedDoc::new(), Vec::new());
    while let Ok(update) = input.bytes() {
        drop(doc.difference(update));
        match doc.apply(update, 1 << 20, 1 << 20) {
            Ok(applied) => log.extend(applied.change),
            Err(Rejection::Clean(_)) => {}
            Err(Rejection::Damaging(why)) => panic!("{why}"),
        }
    }
    let (snapshot, state_vector) = (doc.snapshot(), |doc: &CheckedDoc| {
        let [encoded, _] = doc.difference(&[0]).expect("an empty state vector is valid");
        <yrs::StateVector as yrs::updates::decoder::Decode>::decode_v1(&encoded).expect("yrs has encoded it")
    });
    for loaded in [CheckedDoc::load(log.iter().map(|change| &change[..])), CheckedDoc::load([&snapshot[..]])]
    {
        assert_eq!(loaded.as_ref().map(state_vector), Ok(state_vector(&doc)));
    }
}

#[cfg(test)]
qmesh_test_support::fuzz_test! {
    "replicas_";
    replicas_update: 4 << 20,
}
