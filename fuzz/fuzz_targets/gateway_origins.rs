//! See `qmesh_gateway::fuzzing::gateway_origins`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| qmesh_gateway::fuzzing::gateway_origins(bytes));
