//! See `qmesh_store::fuzzing::store_journal`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| qmesh_store::fuzzing::store_journal(bytes));
