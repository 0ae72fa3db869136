//! See `qmesh_gateway::fuzzing::gateway_descriptors`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| qmesh_gateway::fuzzing::gateway_descriptors(bytes));
