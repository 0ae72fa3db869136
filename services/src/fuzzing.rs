//! Fuzz targets: one function for each decoder of this crate. The module exists only in tests and
//! with the feature `__fuzzing`, which is for `fuzz/` alone.
//!
//! Each function accepts arbitrary bytes. It panics if a decoder's result depends on how the input is
//! chunked.

pub use crate::{
    mailbox::backup::fuzzing::services_backup,
    mailbox::messages::services_lease,
    nats::fuzzing::services_nats,
    qight::fuzzing::services_qight,
    store::{services_block, services_connection_string, services_journal, services_page},
    topics::fuzzing::services_topic_frames,
    tunnel::fuzzing::{services_postgres, services_socks},
};

#[cfg(test)]
mod tests {
    use qmesh_test_support::fuzz::{Target, try_all};

    use super::*;

    #[test]
    fn no_bytes_break_a_decoder() {
        let target = |name, run, held_max| Target { name, run, held_max };
        try_all(
            "services_",
            &[
                target("services_backup", services_backup, 256 << 10),
                target("services_block", services_block, 64 << 10),
                target("services_journal", services_journal, 4 << 20),
                target("services_lease", services_lease, 1 << 10),
                target("services_page", services_page, 1 << 20),
                target("services_nats", services_nats, 1 << 10),
                target("services_qight", services_qight, 16 << 10),
                target("services_topic_frames", services_topic_frames, 4 << 10),
                target("services_postgres", services_postgres, 4 << 10),
                target("services_connection_string", services_connection_string, 64 << 10),
                target("services_socks", services_socks, 2 << 10),
            ],
        );
    }
}
