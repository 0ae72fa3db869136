//! See `qmesh::fuzzing::runtime_notes`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| qmesh::fuzzing::runtime_notes(bytes));
