//! See `qmesh_discovery::fuzzing::discovery_compression`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| qmesh_discovery::fuzzing::discovery_compression(bytes));
