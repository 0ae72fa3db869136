//! See `qmesh_gateway::fuzzing::gateway_yjs`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| qmesh_gateway::fuzzing::gateway_yjs(bytes));
