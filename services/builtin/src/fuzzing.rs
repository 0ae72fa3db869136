//! Fuzz targets: one function for each decoder of this crate. The module exists only in tests and with the
//! feature `__fuzzing`, which only the `fuzz/` crate enables.
//!
//! Each function accepts arbitrary bytes. It panics if a decoder's result depends on how the input is
//! chunked.

pub use crate::{
    mailbox::backup::fuzzing::services_backup,
    mailbox::messages::services_lease,
    nats::fuzzing::services_nats,
    qight::fuzzing::services_qight,
    topics::fuzzing::{services_topic_frames, services_topic_names},
    tunnel::fuzzing::{services_postgres, services_socks},
};

#[cfg(test)]
qmesh_test_support::fuzz_test! {
    "services_";
    services_backup: 256 << 10,
    services_lease: 1 << 10,
    services_nats: 1 << 10,
    services_qight: 16 << 10,
    services_topic_frames: 4 << 10,
    services_topic_names: 1 << 20,
    services_postgres: 4 << 10,
    services_socks: 2 << 10,
}
