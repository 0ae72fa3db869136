//! See `qmesh_qtalk::fuzzing::qtalk_qmux_machine`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| qmesh_qtalk::fuzzing::qtalk_qmux_machine(bytes));
