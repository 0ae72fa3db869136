//! See `qmesh_qtalk::fuzzing::qtalk_qmux_decoder`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| qmesh_qtalk::fuzzing::qtalk_qmux_decoder(bytes));
