//! A directory with a settings' file, and the programs that run there.

use std::{
    fs,
    path::Path,
    process::{ExitStatus, Stdio},
    time::Duration,
};

use qmesh::prelude::*;
use qmesh_tests::ROLE;
use serde_json::Value;
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, BufReader, Lines},
    process::{Child, ChildStderr, ChildStdout, Command},
    time::timeout,
};

use crate::BINARY;

/// The role that calls `qmesh::run` with a service.
pub(crate) const WORKER: &str = "worker";
/// The role that calls `qmesh::run_with` with settings and work of its own.
pub(crate) const GATEWAY: &str = "gateway";

/// How long each step may take. It is long, since the machine may be busy.
const PATIENCE: Duration = Duration::from_secs(60);

/// A directory in which programs run.
pub(crate) struct Host(TempDir);

/// A program that has ended.
#[derive(Debug)]
pub(crate) struct Ran {
    /// The exit code, or -1 after a signal.
    pub(crate) code: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

/// A program that runs. It is killed when this is dropped.
pub(crate) struct Running {
    child: Child,
    stdout: Lines<BufReader<ChildStdout>>,
    stderr: Lines<BufReader<ChildStderr>>,
}

// === impl Host ===

impl Host {
    /// A directory with this settings' file.
    pub(crate) fn new(settings: &str) -> Self {
        let host = Self(tempfile::tempdir().unwrap());
        host.write("qmesh.toml", settings);
        host
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    pub(crate) fn write(&self, file: &str, text: impl AsRef<[u8]>) {
        fs::write(self.path().join(file), text).unwrap();
    }

    /// The test program in a role, with no other variables than these.
    pub(crate) fn command(&self, role: &str, args: &[&str], variables: &[(&str, &str)]) -> Command {
        self.program(BINARY, args, &[variables, &[(ROLE, role)]].concat())
    }

    /// Any program, with no other variables than these.
    pub(crate) fn program(&self, program: &str, args: &[&str], variables: &[(&str, &str)]) -> Command {
        let mut command = Command::new(program);
        command.args(args).env_clear().envs(variables.iter().copied()).current_dir(self.path());
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        command
    }

    /// Runs a program to its end.
    pub(crate) async fn run(&self, program: &str, args: &[&str], variables: &[(&str, &str)]) -> Ran {
        let ended = timeout(PATIENCE, self.command(program, args, variables).output()).await;
        let ended = ended.unwrap_or_else(|_| panic!("{args:?} does not end")).unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        Ran { code: code(ended.status), stdout: text(ended.stdout), stderr: text(ended.stderr) }
    }

    /// The settings as `config show` prints them for programs.
    pub(crate) async fn settings(&self, program: &str, args: &[&str], variables: &[(&str, &str)]) -> Value {
        let ran = self.run(program, &[args, &["config", "show", "-o", "json"]].concat(), variables).await;
        assert_eq!(ran.code, 0, "{ran:?}");
        serde_json::from_str(&ran.stdout).unwrap()
    }

    /// Starts a program, and waits until its node runs.
    pub(crate) async fn start(&self, program: &str, args: &[&str], variables: &[(&str, &str)]) -> Running {
        let mut child = self.command(program, args, variables).spawn().unwrap();
        let stdout = BufReader::new(child.stdout.take().unwrap()).lines();
        let stderr = BufReader::new(child.stderr.take().unwrap()).lines();
        let mut running = Running { child, stdout, stderr };
        running.logs("is running at").await;
        running
    }

    /// A node of this process in the same mesh.
    pub(crate) async fn client(&self, name: &str) -> Node {
        let identity = Identity::dev(self.path().join(".qmesh")).unwrap();
        Node::builder(name).identity(identity).config(Config::local()).start().await.unwrap()
    }
}

/// The value of a setting, and where the value comes from.
pub(crate) fn setting<'a>(settings: &'a Value, key: &str) -> (&'a Value, &'a str) {
    let all = settings["settings"].as_array().unwrap();
    let found =
        all.iter().find(|setting| setting["key"] == key).unwrap_or_else(|| panic!("no {key}: {all:?}"));
    (&found["value"], found["from"].as_str().unwrap())
}

// === impl Running ===

impl Running {
    /// Waits for a line on standard error with this text, and returns the line.
    pub(crate) async fn logs(&mut self, text: &str) -> String {
        wait_for(&mut self.stderr, text).await
    }

    /// Waits for a line on standard output with this text.
    pub(crate) async fn says(&mut self, text: &str) -> String {
        wait_for(&mut self.stdout, text).await
    }

    /// Sends a signal, for example `TERM`.
    pub(crate) async fn signal(&self, signal: &str) {
        let id = self.child.id().unwrap().to_string();
        assert!(Command::new("kill").args([&format!("-{signal}"), &id]).status().await.unwrap().success());
    }

    /// Waits until the program ends, and returns its exit code and the rest of its log.
    pub(crate) async fn ended(mut self) -> (i32, String) {
        let mut rest = String::new();
        while let Some(line) = timeout(PATIENCE, self.stderr.next_line()).await.expect("it ends").unwrap() {
            rest.extend([&line, "\n"]);
        }
        (code(timeout(PATIENCE, self.child.wait()).await.expect("it ends").unwrap()), rest)
    }
}

async fn wait_for(lines: &mut Lines<BufReader<impl AsyncRead + Unpin>>, text: &str) -> String {
    let mut before = Vec::new();
    loop {
        let line = timeout(PATIENCE, lines.next_line()).await;
        let line = line.unwrap_or_else(|_| panic!("no `{text}` after {before:?}")).unwrap();
        match line {
            Some(line) if line.contains(text) => return line,
            Some(line) => before.push(line),
            None => panic!("it ended without `{text}`: {before:?}"),
        }
    }
}

fn code(status: ExitStatus) -> i32 {
    status.code().unwrap_or(-1)
}
