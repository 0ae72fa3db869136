//! A process and its child, with a session over standard input and output.

use std::{process::Stdio, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use qmesh::Identity;
use qmesh_tests::ROLE;
use qmesh_transport::{Address, Credentials, DialError, Session, SessionClosed, StdioEndpoint, StreamConfig};
use tempfile::TempDir;
use tokio::{process::Command, time::timeout};

use crate::BINARY;

/// How long a child may take to exit after its parent has left.
const EXIT_MAX: Duration = Duration::from_secs(10);

/// The data directory of both processes.
struct DataDir(TempDir);

impl DataDir {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn parent(&self) -> Credentials {
        Identity::dev(self.0.path()).unwrap().credentials("parent").unwrap()
    }

    fn command(&self) -> Command {
        let mut command = Command::new(BINARY);
        command
            .env(ROLE, "child")
            .arg(self.0.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        command
    }
}

async fn dial(endpoint: &StdioEndpoint) -> Result<Arc<dyn Session>, DialError> {
    endpoint.dialer().dial(&Address::Stdio, None).await
}

/// Sends a word on a new channel, and reads until the channel closes.
async fn ask(session: &Arc<dyn Session>, word: &'static str) -> String {
    let mut channel = session.open().await.unwrap();
    channel.writer.write_all(Bytes::from_static(word.as_bytes())).await.unwrap();
    let mut response = BytesMut::new();
    while channel.reader.read(&mut response, 1024).await.is_ok_and(|read| read > 0) {}
    String::from_utf8_lossy(&response).into_owned()
}

#[tokio::test]
async fn a_child_may_print_freely_and_exits_with_its_parent() {
    let data_dir = DataDir::new();
    let mut child = data_dir.command().spawn().unwrap();
    let (input, output) = (child.stdin.take().unwrap(), child.stdout.take().unwrap());
    let endpoint =
        StdioEndpoint::of_streams(output, input, data_dir.parent(), StreamConfig::default()).unwrap();
    let session = dial(&endpoint).await.unwrap();
    assert_eq!(session.peer().name(), "child");
    assert_eq!(ask(&session, "hello").await, "hello from parent");
    drop(session);
    let status = timeout(EXIT_MAX, child.wait()).await.unwrap().unwrap();
    assert!(status.success(), "{status}");
}

#[tokio::test]
async fn the_session_closes_when_the_child_exits() {
    let data_dir = DataDir::new();
    let child = data_dir.command().spawn().unwrap();
    let endpoint = StdioEndpoint::of_child(child, data_dir.parent(), StreamConfig::default()).unwrap();
    let session = dial(&endpoint).await.unwrap();
    assert_eq!(ask(&session, "exit").await, "");
    assert_eq!(session.closed().await, SessionClosed::Cut);
    let again = dial(&endpoint).await.unwrap_err().to_string();
    assert!(again.contains("these pipes have already been used for a session"), "{again}");
}

#[tokio::test]
async fn each_dial_of_a_command_starts_a_new_child() {
    let data_dir = DataDir::new();
    let endpoint =
        StdioEndpoint::of_command(data_dir.command(), data_dir.parent(), StreamConfig::default()).unwrap();
    for word in ["one", "two"] {
        let session = dial(&endpoint).await.unwrap();
        assert_eq!(ask(&session, word).await, format!("{word} from parent"));
    }
}

#[tokio::test]
async fn the_error_for_a_child_that_is_not_a_node_quotes_its_output() {
    let data_dir = DataDir::new();
    for (program, expected) in [
        ("echo", "the child wrote `Usage: worker [OPTIONS]`"),
        ("/nowhere/worker", "`/nowhere/worker` failed to start"),
    ] {
        let mut command = Command::new(program);
        command.arg("Usage: worker [OPTIONS]");
        let endpoint =
            StdioEndpoint::of_command(command, data_dir.parent(), StreamConfig::default()).unwrap();
        let error = dial(&endpoint).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}
