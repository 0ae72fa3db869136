//! See `qmesh::fuzzing::runtime_console`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| qmesh::fuzzing::runtime_console(bytes));
