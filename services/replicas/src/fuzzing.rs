//! Fuzz targets. The module exists only in tests and with the feature `__fuzzing`, which is for `fuzz/` alone.

use crate::{
    lib0::Decoder,
    owner::{
        document::{
            checked::{Change, CheckedDoc, Rejection},
            content,
            rejections::Rejections,
            tombstone::Tombstone,
        },
        map,
    },
};

/// Applies updates to one document, each preceded by its length. Also decodes the input as a tombstone and as
/// the row of a map.
///
/// # Panics
/// If yrs fails on an update that passed the checks, or if the document cannot be loaded from its log or snapshot.
pub fn replicas_update(bytes: &[u8]) {
    if let Ok(tombstone) = Tombstone::decode(bytes) {
        assert_eq!(Tombstone::decode(&tombstone.encode()), Ok(tombstone));
    }
    if let Some(record) = map::decode("key", bytes) {
        assert_eq!(map::encode(&record), bytes);
    }
    let none = Tombstone::default();
    let (mut input, mut doc, mut log) = (Decoder(bytes), CheckedDoc::new(), Vec::new());
    while let Ok(update) = input.bytes() {
        drop(doc.difference(update, &none));
        match doc.apply(update, &none, &Rejections::default(), 1 << 20, None).map(|it| it.change) {
            Ok(Change::Update(change)) => log.push(change),
            Ok(Change::Rebuilt) => log = vec![doc.snapshot().expect("its values are sealed")],
            Ok(Change::None) | Err(Rejection::Clean(_)) => {}
            Err(Rejection::Damaging(why)) => panic!("{why}"),
        }
    }
    let (snapshot, state_vector) = (doc.snapshot().expect("its values are sealed"), |doc: &CheckedDoc| {
        let [encoded, _] = doc.difference(&[0], &none).expect("an empty state vector is valid");
        <yrs::StateVector as yrs::updates::decoder::Decode>::decode_v1(&encoded).expect("yrs has encoded it")
    });
    doc.json().expect("each document has a JSON form");
    let converted = content::for_yrs(&snapshot).expect("a snapshot is valid");
    <yrs::Update as yrs::updates::decoder::Decode>::decode_v1(&converted)
        .expect("yrs reads a converted update");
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
