//! See `qmesh_gateway::fuzzing::gateway_graphql_document`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| qmesh_gateway::fuzzing::gateway_graphql_document(bytes));
