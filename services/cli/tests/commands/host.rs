//! A simulated host for a test: a temporary directory, and the processes that run in it.

use std::{path::Path, process::Stdio, time::Duration};

use qmesh_test_support::process::{self, STEP_TIMEOUT};
pub(crate) use qmesh_test_support::process::{ProcessOutput, Subprocess};
use serde_json::Value;
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    process::Command,
    time::{Instant, sleep},
};

/// The exit code when no node responds in time.
const NO_NODE: i32 = 3;

/// A directory with its own mesh.
pub(crate) struct Host(TempDir);

/// A node in a process of its own. Dropping this value kills the process.
pub(crate) struct NodeProcess {
    process: Subprocess,
    /// The node's startup summary.
    pub(crate) summary: Value,
}

// === impl Host ===

impl Host {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    /// Runs a command to completion.
    pub(crate) async fn run(&self, args: &[&str]) -> ProcessOutput {
        self.run_with_input(args, "").await
    }

    pub(crate) async fn run_with_input(&self, args: &[&str], input: &str) -> ProcessOutput {
        self.run_with_bytes(args, input.as_bytes()).await
    }

    /// Also checks that a command with JSON output writes only JSON to standard error.
    pub(crate) async fn run_with_bytes(&self, args: &[&str], input: &[u8]) -> ProcessOutput {
        let run = process::run(self.command(args), input).await;
        if args.ends_with(&["-o", "json"]) {
            json_lines(&run.stderr);
        }
        run
    }

    /// Runs a command to completion, with environment variables.
    pub(crate) async fn run_with(&self, args: &[&str], variables: &[(&str, &str)]) -> ProcessOutput {
        let mut command = self.command(args);
        command.envs(variables.iter().copied());
        process::run(command, b"").await
    }

    /// Starts a command whose standard streams are piped to the test.
    pub(crate) fn spawn(&self, args: &[&str]) -> Subprocess {
        Subprocess::start(self.command(args).stdin(Stdio::piped()).stderr(Stdio::piped()))
    }

    /// Runs a command that must succeed, and parses its output as JSON.
    pub(crate) async fn json(&self, args: &[&str]) -> Value {
        let run = self.run(&[args, &["-o", "json"]].concat()).await;
        assert_eq!(run.code, 0, "{args:?}: {run:?}");
        serde_json::from_str(&run.stdout).unwrap()
    }

    /// Starts a node, and waits until it runs.
    pub(crate) async fn start(&self, args: &[&str]) -> NodeProcess {
        self.start_with(args, &[]).await
    }

    /// Starts a node as `start` does, with environment variables.
    pub(crate) async fn start_with(&self, args: &[&str], variables: &[(&str, &str)]) -> NodeProcess {
        let mut command = self.command(&[args, &["-o", "json"]].concat());
        command.envs(variables.iter().copied());
        Self::start_node(command).await
    }

    /// Starts a node as `start` does, under strace with these options.
    pub(crate) async fn start_traced(&self, args: &[&str], options: &[&str]) -> NodeProcess {
        let mut command = self.environment(Command::new("strace"));
        // With `-D`, the child process is the node instead of strace, so signals and the final kill reach the
        // node.
        command.arg("-D").args(options).arg(env!("CARGO_BIN_EXE_qmesh"));
        command.args(args).args(["-o", "json"]);
        Self::start_node(command).await
    }

    async fn start_node(mut command: Command) -> NodeProcess {
        let mut process = Subprocess::start(command.stdin(Stdio::null()));
        let first = process
            .read_line()
            .await
            .unwrap_or_else(|| panic!("{command:?} exited without printing anything"));
        NodeProcess { process, summary: serde_json::from_str(&first).unwrap() }
    }

    /// Starts `qmesh dev`, without announcing it in the local network.
    pub(crate) async fn dev(&self) -> NodeProcess {
        self.start(&["dev", "--no-mdns"]).await
    }

    /// Starts a development node with the two stock services only.
    pub(crate) async fn plain_dev(&self) -> NodeProcess {
        self.start(&["dev", "--no-mdns", "--no-replicas"]).await
    }

    /// Repeats a command until its output satisfies `wanted`.
    pub(crate) async fn eventually(&self, args: &[&str], wanted: impl Fn(&Value) -> bool) -> Value {
        let (code, printed) = self.eventually_with_code(args, wanted).await;
        assert_eq!(code, 0, "{args:?}: {printed}");
        printed
    }

    /// Repeats a command as `eventually` does, but allows it to fail. Returns its exit code and its output.
    pub(crate) async fn eventually_with_code(
        &self,
        args: &[&str],
        wanted: impl Fn(&Value) -> bool,
    ) -> (i32, Value) {
        let deadline = Instant::now() + STEP_TIMEOUT;
        loop {
            let run = self.run(&[args, &["-o", "json"]].concat()).await;
            if run.code != NO_NODE {
                let printed =
                    serde_json::from_str(&run.stdout).unwrap_or_else(|_| panic!("{args:?}: {run:?}"));
                if wanted(&printed) {
                    return (run.code, printed);
                }
            }
            assert!(Instant::now() < deadline, "timed out repeating {args:?}; last result: {run:?}");
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Runs a shell line on a terminal, and returns the output.
    #[cfg(target_os = "linux")]
    pub(crate) async fn on_a_terminal(&self, line: &str) -> Vec<u8> {
        let mut shell = self.environment(Command::new("script"));
        // The path of a checkout may need quotes, so the program is found by its name.
        let line = format!("PATH=${{program%/*}}:$PATH; {line}");
        shell.args(["--quiet", "--return", "--command", &line, "/dev/null"]);
        shell.env("program", env!("CARGO_BIN_EXE_qmesh")).env("TERM", "xterm").env("SHELL", "/bin/sh");
        let written = tokio::time::timeout(STEP_TIMEOUT, shell.stdin(Stdio::null()).output()).await;
        written.unwrap_or_else(|_| panic!("{line} did not exit in time")).unwrap().stdout
    }

    pub(crate) fn command(&self, args: &[&str]) -> Command {
        let mut command = self.environment(Command::new(env!("CARGO_BIN_EXE_qmesh")));
        // Hints repeat the name by which the program was started, and the path of a checkout may need quotes.
        command.arg0("qmesh").args(args);
        command
    }

    fn environment(&self, mut command: Command) -> Command {
        let inherited = std::env::vars_os().map(|(name, _)| name);
        let inherited = inherited.filter(|name| name.to_string_lossy().starts_with("QMESH_"));
        for variable in inherited.chain(["NOTIFY_SOCKET", "WATCHDOG_USEC"].map(Into::into)) {
            command.env_remove(variable);
        }
        command
            .env("RUST_LOG", "warn,mdns_sd=off")
            .current_dir(self.path())
            .stdout(Stdio::piped())
            .kill_on_drop(true);
        command
    }
}

// === impl NodeProcess ===

impl NodeProcess {
    pub(crate) fn url(&self) -> &str {
        self.summary["addresses"][0].as_str().unwrap()
    }

    /// Sends a signal, for example `TERM`.
    pub(crate) fn signal(&self, signal: &str) {
        self.process.signal(signal);
    }

    /// Scrapes the node's metrics.
    pub(crate) async fn metrics(&self) -> String {
        self.get("/metrics").await
    }

    /// Returns the HTTP response for a path on the node's metrics port.
    pub(crate) async fn get(&self, path: &str) -> String {
        let url = self.summary["metrics"].as_str().unwrap();
        let address = url.strip_prefix("http://").unwrap().strip_suffix("/metrics").unwrap();
        let mut stream = TcpStream::connect(address).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nhost: here\r\nconnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut text = String::new();
        stream.read_to_string(&mut text).await.unwrap();
        text
    }

    /// Reads the next JSON value that the node prints.
    pub(crate) async fn next(&mut self) -> Value {
        serde_json::from_str(&self.process.read_line().await.expect("the node prints another line")).unwrap()
    }

    /// Waits until the node exits, and returns the exit code.
    pub(crate) async fn exited(self) -> i32 {
        self.wait_with_output().await.0
    }

    /// Waits until the node exits, and returns the exit code and the standard output.
    pub(crate) async fn wait_with_output(self) -> (i32, String) {
        let run = self.process.exited().await;
        (run.code, run.stdout)
    }
}

/// Returns the value of `field` for each object in a JSON array.
pub(crate) fn names(list: &Value, field: &str) -> Vec<String> {
    list.as_array().unwrap().iter().map(|item| item[field].as_str().unwrap().to_owned()).collect()
}

/// Parses each line, and fails the test if one is not JSON.
pub(crate) fn json_lines(text: &str) -> Vec<Value> {
    let parse =
        |line| serde_json::from_str(line).unwrap_or_else(|_| panic!("`{line}` is not JSON, in: {text}"));
    text.lines().map(parse).collect()
}
