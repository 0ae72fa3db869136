//! Fuzz targets: one function for each decoder of this crate. The module exists only in tests and with the
//! feature `__fuzzing`, which is for `fuzz/` alone.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use qmesh::durable::{StoredCall, StoredResponse};
use qmesh_schema::Format;
use qmesh_workflows::remote::{Command, RemoteCall};

use crate::{
    definition::Definition,
    frame::{Answer, Commit, WorkerFrame},
    indexes,
    pack::Parsed,
    session::split_frame,
    types::Types,
    workflows::commands::Parser,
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
    if let Ok(Ok(Definition { contract, .. })) =
        str::from_utf8(bytes).map(|it| Definition::parse(it, Format::MessagePack))
    {
        assert_eq!(contract.methods().len(), contract.description().methods.len());
    }
}

/// The commands of a workflow, and the value that a worker looks up in an index.
///
/// # Panics
/// If there are more commands than bytes.
pub fn worker_commands(bytes: &[u8]) {
    indexes::text_of(bytes);
    assert!(parse_commands(bytes).ok().is_none_or(|commands| commands.len() < bytes.len()));
}

fn parse_commands(bytes: &[u8]) -> Parsed<Vec<Command>> {
    struct Unsent;

    impl RemoteCall for Unsent {
        fn identity(&self) -> &[u8] {
            &[]
        }

        fn store(&self) -> BoxFuture<'_, Result<StoredCall, String>> {
            unreachable!("parsing stores no call")
        }

        fn convert<'a>(&'a self, _: &'a StoredResponse) -> BoxFuture<'a, Result<Bytes, String>> {
            unreachable!("parsing makes no call")
        }
    }

    let format = Format::MessagePack;
    let offered =
        r#"{"name": "fuzz.Any", "methods": [], "workflow": {"version": 1, "input": {}, "output": {}}}"#;
    let workflow = Definition::parse(offered, format).ok().and_then(|it| it.workflow).expect("it is valid");
    let parser =
        Parser { workflow: &workflow, types: &Types::default(), format, call: &|_| Arc::new(Unsent) };
    parser.parse(Bytes::copy_from_slice(bytes))
}

#[test]
fn the_corpus_of_commands_is_valid() {
    for (name, count) in [("steps", 4), ("calls", 3), ("waits", 5), ("child", 5), ("restart", 1)] {
        let path = format!("{}/../../fuzz/corpus/worker_commands/{name}", env!("CARGO_MANIFEST_DIR"));
        assert_eq!(parse_commands(&std::fs::read(path).unwrap()).unwrap().len(), count, "{name}");
    }
}

#[cfg(test)]
qmesh_test_support::fuzz_test! {
    "worker_";
    worker_frames: 128 << 10,
    worker_service: 4 << 20,
    worker_commands: 4 << 20,
}
