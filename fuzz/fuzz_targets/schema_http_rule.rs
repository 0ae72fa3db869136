//! See `qmesh_schema::fuzzing::schema_http_rule`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| qmesh_schema::fuzzing::schema_http_rule(bytes));
