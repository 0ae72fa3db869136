//! See `qmesh_host::fuzzing::worker_commands`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| qmesh_host::fuzzing::worker_commands(bytes));
