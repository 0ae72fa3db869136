//! A directory with a settings file, and the programs that run there.

use std::{fs, path::Path, process::Stdio};

use qmesh::prelude::*;
use qmesh_test_support::process::{self, ProcessOutput, Subprocess};
use qmesh_tests::ROLE;
use serde_json::Value;
use tempfile::TempDir;
use tokio::process::Command;

use crate::BINARY;

/// The role that calls `qmesh::run` with a service.
pub(crate) const WORKER: &str = "worker";
/// The role that calls `qmesh::run_with`, with a custom settings table and a custom task.
pub(crate) const GATEWAY: &str = "gateway";

/// A directory in which programs run.
pub(crate) struct Host(TempDir);

impl Host {
    /// Creates a directory with this settings file.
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

    /// A command that runs the test program in `role`, with `variables` as its only other environment
    /// variables.
    pub(crate) fn command(&self, role: &str, args: &[&str], variables: &[(&str, &str)]) -> Command {
        self.program(BINARY, args, &[variables, &[(ROLE, role)]].concat())
    }

    /// A command that runs `program`, with `variables` as its only environment variables.
    pub(crate) fn program(&self, program: &str, args: &[&str], variables: &[(&str, &str)]) -> Command {
        let mut command = Command::new(program);
        command.args(args).env_clear().envs(variables.iter().copied()).current_dir(self.path());
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        command
    }

    /// Runs a program to its end.
    pub(crate) async fn run(&self, role: &str, args: &[&str], variables: &[(&str, &str)]) -> ProcessOutput {
        process::run(self.command(role, args, variables), b"").await
    }

    /// The settings as `config show` prints them in JSON.
    pub(crate) async fn settings(&self, role: &str, args: &[&str], variables: &[(&str, &str)]) -> Value {
        let output = self.run(role, &[args, &["config", "show", "-o", "json"]].concat(), variables).await;
        assert_eq!(output.code, 0, "{output:?}");
        serde_json::from_str(&output.stdout).unwrap()
    }

    /// Starts a program, and waits until its node runs.
    pub(crate) async fn start(&self, role: &str, args: &[&str], variables: &[(&str, &str)]) -> Subprocess {
        let mut running = Subprocess::start(&mut self.command(role, args, variables));
        running.wait_for_stderr("is running at").await;
        running
    }

    /// Starts a node in the test's own process, which joins the mesh of the programs.
    pub(crate) async fn client(&self, name: &str) -> Node {
        let identity = Identity::dev(self.path().join(".qmesh")).unwrap();
        Node::builder(name).identity(identity).start().await.unwrap()
    }
}

/// The value of a setting, and where the value comes from.
pub(crate) fn setting<'a>(settings: &'a Value, key: &str) -> (&'a Value, &'a str) {
    let all = settings["settings"].as_array().unwrap();
    let found =
        all.iter().find(|setting| setting["key"] == key).unwrap_or_else(|| panic!("no {key}: {all:?}"));
    (&found["value"], found["from"].as_str().unwrap())
}
