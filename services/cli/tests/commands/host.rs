//! A host for a test: a directory, and the processes that run in it.

use std::{
    fmt::Debug,
    path::Path,
    process::{ExitStatus, Stdio},
    time::Duration,
};

use serde_json::Value;
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, Lines},
    net::TcpStream,
    process::{Child, ChildStdin, ChildStdout, Command},
    time::{Instant, sleep, timeout},
};

/// Timeout for each step. It is generous, since the machine may be busy.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// With this preset, sessions survive a short pause of the machine. A killed node is noticed after
/// 5 to 6.5 seconds.
const PATIENT: [&str; 2] = ["--preset", "lan"];
/// The exit code when no node responds in time.
const NO_NODE: i32 = 3;

/// A directory with its own mesh.
pub(crate) struct Host(TempDir);

/// The result of a finished command.
#[derive(Debug)]
pub(crate) struct Ran {
    pub(crate) code: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

/// A running command with its input and output. Dropping this kills it.
pub(crate) struct Talk {
    child: Child,
    input: Option<ChildStdin>,
    output: Option<Lines<BufReader<ChildStdout>>>,
}

/// A node in a process of its own. Dropping this kills it.
pub(crate) struct Running {
    child: Child,
    stdout: Lines<BufReader<ChildStdout>>,
    /// The node's startup summary.
    pub(crate) about: Value,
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
    pub(crate) async fn run(&self, args: &[&str]) -> Ran {
        self.run_with_input(args, "").await
    }

    pub(crate) async fn run_with_input(&self, args: &[&str], input: &str) -> Ran {
        self.run_with_bytes(args, input.as_bytes()).await
    }

    pub(crate) async fn run_with_bytes(&self, args: &[&str], input: &[u8]) -> Ran {
        Self::to_its_end(self.command(args), input).await
    }

    /// Runs a command to completion, with environment variables.
    pub(crate) async fn run_with(&self, args: &[&str], variables: &[(&str, &str)]) -> Ran {
        let mut command = self.command(args);
        command.envs(variables.iter().copied());
        Self::to_its_end(command, b"").await
    }

    async fn to_its_end(mut command: Command, input: &[u8]) -> Ran {
        let mut child = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        // A command that reads no input may be gone already.
        let _gone = child.stdin.take().unwrap().write_all(input).await;
        let ended = timeout(STEP_TIMEOUT, child.wait_with_output()).await;
        let ended = ended.unwrap_or_else(|_| panic!("{command:?} does not end")).unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        Ran { code: code(ended.status), stdout: text(ended.stdout), stderr: text(ended.stderr) }
    }

    /// Starts a command whose input and output the test holds.
    pub(crate) fn talk(&self, args: &[&str]) -> Talk {
        let mut child = self.command(args).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let (input, output) = (child.stdin.take(), child.stdout.take().unwrap());
        Talk { child, input, output: Some(BufReader::new(output).lines()) }
    }

    /// Runs a command that must succeed, and reads its answer as JSON.
    pub(crate) async fn json(&self, args: &[&str]) -> Value {
        let ran = self.run(&[args, &["-o", "json"]].concat()).await;
        assert_eq!(ran.code, 0, "{args:?}: {ran:?}");
        serde_json::from_str(&ran.stdout).unwrap()
    }

    /// Starts a node with the preset `PATIENT`, and waits until it runs.
    pub(crate) async fn start(&self, args: &[&str]) -> Running {
        self.start_with(args, &[]).await
    }

    /// Starts a node as `start` does, with environment variables.
    pub(crate) async fn start_with(&self, args: &[&str], variables: &[(&str, &str)]) -> Running {
        let mut command = self.command(&[args, &PATIENT, &["-o", "json"]].concat());
        command.envs(variables.iter().copied());
        Self::until_it_runs(command).await
    }

    /// Starts a node as `start` does, under strace with these options.
    #[cfg(target_os = "linux")]
    pub(crate) async fn start_traced(&self, args: &[&str], options: &[&str]) -> Running {
        let mut command = self.environment(Command::new("strace"));
        // With `-D` the node is the child, so signals and the kill at the end reach the node.
        command.arg("-D").args(options).arg(env!("CARGO_BIN_EXE_qmesh"));
        command.args(args).args(PATIENT).args(["-o", "json"]);
        Self::until_it_runs(command).await
    }

    async fn until_it_runs(mut command: Command) -> Running {
        let mut child = command.stdin(Stdio::null()).spawn().unwrap();
        let mut stdout = BufReader::new(child.stdout.take().unwrap()).lines();
        let first = timeout(STEP_TIMEOUT, stdout.next_line()).await.unwrap().unwrap();
        let first = first.unwrap_or_else(|| panic!("{command:?} ended and printed nothing"));
        Running { child, stdout, about: serde_json::from_str(&first).unwrap() }
    }

    /// Starts `qmesh dev`, without announcing it in the local network.
    pub(crate) async fn dev(&self) -> Running {
        self.start(&["dev", "--no-mdns"]).await
    }

    /// Repeats a command until its output satisfies `wanted`.
    pub(crate) async fn eventually(&self, args: &[&str], wanted: impl Fn(&Value) -> bool) -> Value {
        let (code, answer) = self.ends_with(args, wanted).await;
        assert_eq!(code, 0, "{args:?}: {answer}");
        answer
    }

    /// Repeats a command as `eventually` does. It may fail, and its exit code is returned as well.
    pub(crate) async fn ends_with(&self, args: &[&str], wanted: impl Fn(&Value) -> bool) -> (i32, Value) {
        let end = Instant::now() + STEP_TIMEOUT;
        loop {
            let ran = self.run(&[args, &["-o", "json"]].concat()).await;
            if ran.code != NO_NODE {
                let answer =
                    serde_json::from_str(&ran.stdout).unwrap_or_else(|_| panic!("{args:?}: {ran:?}"));
                if wanted(&answer) {
                    return (ran.code, answer);
                }
            }
            assert!(Instant::now() < end, "{args:?} stays {ran:?}");
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Runs a shell line on a terminal, and returns the output. The line invokes the program as `$qmesh`.
    #[cfg(target_os = "linux")]
    pub(crate) async fn on_a_terminal(&self, line: &str) -> Vec<u8> {
        let mut shell = self.environment(Command::new("script"));
        shell.args(["--quiet", "--return", "--command", line, "/dev/null"]);
        shell.env("qmesh", env!("CARGO_BIN_EXE_qmesh")).env("TERM", "xterm").env("SHELL", "/bin/sh");
        let written = timeout(STEP_TIMEOUT, shell.stdin(Stdio::null()).output()).await;
        written.unwrap_or_else(|_| panic!("{line} does not end")).unwrap().stdout
    }

    pub(crate) fn command(&self, args: &[&str]) -> Command {
        let mut command = self.environment(Command::new(env!("CARGO_BIN_EXE_qmesh")));
        command.args(args);
        command
    }

    fn environment(&self, mut command: Command) -> Command {
        let of_qmesh = std::env::vars_os().map(|(name, _)| name);
        let of_qmesh = of_qmesh.filter(|name| name.to_string_lossy().starts_with("QMESH_"));
        for variable in of_qmesh.chain(["NOTIFY_SOCKET", "WATCHDOG_USEC"].map(Into::into)) {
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

// === impl Talk ===

impl Talk {
    /// Writes a line.
    pub(crate) async fn say(&mut self, line: &str) {
        let line = format!("{line}\n");
        self.input.as_mut().unwrap().write_all(line.as_bytes()).await.unwrap();
    }

    /// Writes lines until the command reads no more, and returns how many bytes were written.
    pub(crate) async fn say_all_that_fits(&mut self, line: &str) -> usize {
        let input = self.input.as_mut().unwrap();
        let (lines, mut taken) = (format!("{line}\n").repeat(1000), 0);
        while let Ok(written) =
            timeout(Duration::from_secs(2), input.write(&lines.as_bytes()[taken % lines.len()..])).await
        {
            taken += written.unwrap();
        }
        taken
    }

    /// Waits for the next line that it prints.
    pub(crate) async fn hear(&mut self) -> Option<String> {
        timeout(STEP_TIMEOUT, self.output.as_mut().unwrap().next_line()).await.unwrap().unwrap()
    }

    /// Closes its standard output.
    pub(crate) fn stop_listening(&mut self) {
        self.output = None;
    }

    pub(crate) async fn interrupt(&self) {
        self.signal("INT").await;
    }

    /// Sends a signal, for example `TERM`.
    pub(crate) async fn signal(&self, signal: &str) {
        self::signal(&self.child, signal).await;
    }

    /// Closes its standard input, and waits until it ends.
    pub(crate) async fn ended(mut self) -> Ran {
        self.input = None;
        self.ended_by_itself().await
    }

    /// Waits until it ends, while its standard input stays open.
    pub(crate) async fn ended_by_itself(mut self) -> Ran {
        let mut stdout = String::new();
        while self.output.is_some() {
            match self.hear().await {
                Some(line) => stdout.extend([&line, "\n"]),
                None => self.output = None,
            }
        }
        let _input = self.input.take();
        let ended = timeout(STEP_TIMEOUT, self.child.wait_with_output()).await.expect("it ends").unwrap();
        Ran { code: code(ended.status), stdout, stderr: String::from_utf8(ended.stderr).unwrap() }
    }
}

/// Sends a signal, for example `TERM`.
async fn signal(child: &Child, signal: &str) {
    let id = child.id().unwrap().to_string();
    assert!(Command::new("kill").args([&format!("-{signal}"), &id]).status().await.unwrap().success());
}

// === impl Running ===

impl Running {
    pub(crate) fn url(&self) -> &str {
        self.about["addresses"][0].as_str().unwrap()
    }

    /// Sends a signal, for example `TERM`.
    pub(crate) async fn signal(&self, signal: &str) {
        self::signal(&self.child, signal).await;
    }

    /// Reads its metrics as Prometheus does.
    pub(crate) async fn metrics(&self) -> String {
        let url = self.about["metrics"].as_str().unwrap();
        let address = url.strip_prefix("http://").unwrap().strip_suffix("/metrics").unwrap();
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(b"GET /metrics HTTP/1.1\r\nhost: here\r\nconnection: close\r\n\r\n").await.unwrap();
        let mut text = String::new();
        stream.read_to_string(&mut text).await.unwrap();
        text
    }

    /// The next value that it prints.
    pub(crate) async fn next(&mut self) -> Value {
        let line = timeout(STEP_TIMEOUT, self.stdout.next_line()).await.unwrap().unwrap();
        serde_json::from_str(&line.expect("it prints more")).unwrap()
    }

    /// Waits until it ends, and returns the exit code.
    pub(crate) async fn ended(self) -> i32 {
        self.ended_with_words().await.0
    }

    /// Waits until it ends, and returns the exit code and what it printed.
    pub(crate) async fn ended_with_words(mut self) -> (i32, String) {
        let mut said = String::new();
        while let Some(line) = timeout(STEP_TIMEOUT, self.stdout.next_line()).await.unwrap().unwrap() {
            said.extend([&line, "\n"]);
        }
        (code(timeout(STEP_TIMEOUT, self.child.wait()).await.unwrap().unwrap()), said)
    }
}

/// The exit code, or -1 for a process that was killed by a signal.
fn code(status: ExitStatus) -> i32 {
    status.code().unwrap_or(-1)
}

/// The values of a field in a list, in order.
pub(crate) fn names(list: &Value, field: &str) -> Vec<String> {
    list.as_array().unwrap().iter().map(|item| item[field].as_str().unwrap().to_owned()).collect()
}
