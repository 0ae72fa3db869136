//! See `qmesh_services::fuzzing::services_nats`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| qmesh_services::fuzzing::services_nats(bytes));
