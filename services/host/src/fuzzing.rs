//! Fuzz targets: one function for each decoder of this crate. The module exists only in tests and with the
//! feature `__fuzzing`, which is for `fuzz/` alone.

use bytes::BytesMut;

use crate::{
    definition::Definition,
    frame::{Answer, Commit, WorkerFrame},
    session::split_frame,
};

/// What a worker writes to its connection.
pub fn worker_frames(bytes: &[u8]) {
    let mut buffer = BytesMut::from(bytes);
    while let Ok(Some(frame)) = split_frame(&mut buffer, bytes.len()) {
        if let Ok(WorkerFrame::Answer(
            _,
            Answer::Reply { commit: Some(commit), .. } | Answer::Error { commit: Some(commit), .. },
        )) = WorkerFrame::parse(frame)
        {
            let length = commit.len();
            assert!(
                Commit::parse(commit)
                    .ok()
                    .is_none_or(|commit| commit.outbox.len() + commit.reminders.len() < length)
            );
        }
    }
}

/// The service that a worker offers. Each of its methods can be called.
pub fn worker_service(bytes: &[u8]) {
    if let Ok(Ok(Definition { contract, .. })) = str::from_utf8(bytes).map(Definition::parse) {
        assert_eq!(contract.methods().len(), contract.description().methods.len());
    }
}

#[cfg(test)]
qmesh_test_support::fuzz_test! {
    "worker_";
    worker_frames: 128 << 10,
    worker_service: 4 << 20,
}
