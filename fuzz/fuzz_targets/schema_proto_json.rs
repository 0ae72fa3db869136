//! See `qmesh_schema::fuzzing::schema_proto_json`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| qmesh_schema::fuzzing::schema_proto_json(bytes));
