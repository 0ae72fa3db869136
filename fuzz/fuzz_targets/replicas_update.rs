//! See `qmesh_replicas::fuzzing::replicas_update`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| qmesh_replicas::fuzzing::replicas_update(bytes));
