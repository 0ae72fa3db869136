//! See `qmesh_http::fuzzing::http_url`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| qmesh_http::fuzzing::http_url(bytes));
