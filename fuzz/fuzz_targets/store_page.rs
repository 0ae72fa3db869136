//! See `qmesh_store::fuzzing::store_page`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| qmesh_store::fuzzing::store_page(bytes));
