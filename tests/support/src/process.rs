//! Runs a program as a child process of a test, with a time limit on every step.

#![expect(clippy::missing_panics_doc, reason = "every function fails the test on an error or a timeout")]

use std::{process::Stdio, time::Duration};

use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, AsyncWriteExt as _, BufReader, Lines},
    process::{Child, ChildStderr, ChildStdin, ChildStdout, Command},
    time::timeout,
};

/// The time limit of each step. It is long, because the machine may be busy.
pub const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// The result of a program that has exited.
#[derive(Debug)]
pub struct ProcessOutput {
    /// The exit code, or -1 if a signal killed the program.
    pub code: i32,
    /// The standard output that the test had not read yet.
    pub stdout: String,
    /// The standard error that the test had not read yet.
    pub stderr: String,
}

/// A running program, with handles to the standard streams that were configured as pipes. Dropping this kills
/// the program.
#[derive(Debug)]
pub struct Subprocess {
    child: Child,
    stdin: Option<ChildStdin>,
    stdout: Output<ChildStdout>,
    stderr: Output<ChildStderr>,
}

/// An output stream, or `None` if it is closed or was not piped.
#[derive(Debug)]
struct Output<R>(Option<Lines<BufReader<R>>>);

/// Runs a program with this input until it exits.
pub async fn run(mut command: Command, input: &[u8]) -> ProcessOutput {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = spawn(&mut command);
    // A write error is ignored, because a program that reads no input may have exited already.
    let _exited = child.stdin.take().expect("the input is piped").write_all(input).await;
    let output = timeout(STEP_TIMEOUT, child.wait_with_output()).await;
    let output = output.unwrap_or_else(|_| panic!("{command:?} did not exit")).expect("the output is read");
    let text = |bytes| String::from_utf8(bytes).expect("the output is UTF-8");
    ProcessOutput {
        code: output.status.code().unwrap_or(-1),
        stdout: text(output.stdout),
        stderr: text(output.stderr),
    }
}

/// Sends a signal, for example `TERM`, to the process with this id.
#[cfg(unix)]
pub fn signal(id: u32, name: &str) {
    use rustix::process::{Pid, Signal, kill_process};

    let signal = match name {
        "CONT" => Signal::CONT,
        "HUP" => Signal::HUP,
        "INT" => Signal::INT,
        "KILL" => Signal::KILL,
        "STOP" => Signal::STOP,
        "TERM" => Signal::TERM,
        _ => panic!("add SIG{name} to this list"),
    };
    let process = i32::try_from(id).ok().and_then(Pid::from_raw).expect("a process id is positive");
    kill_process(process, signal).unwrap_or_else(|error| panic!("SIG{name} to process {id}: {error}"));
}

fn spawn(command: &mut Command) -> Child {
    command.kill_on_drop(true).spawn().unwrap_or_else(|error| panic!("{command:?} failed to start: {error}"))
}

// === impl Subprocess ===

impl Subprocess {
    /// Starts a program.
    pub fn start(command: &mut Command) -> Self {
        let mut child = spawn(command);
        let (stdout, stderr) = (Output::new(child.stdout.take()), Output::new(child.stderr.take()));
        Self { stdin: child.stdin.take(), child, stdout, stderr }
    }

    /// The process id.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.child.id().expect("the process has not been reaped")
    }

    /// The standard input.
    pub const fn stdin(&mut self) -> &mut ChildStdin {
        self.stdin.as_mut().expect("the input is piped")
    }

    /// Writes a line to the standard input.
    pub async fn write_line(&mut self, line: &str) {
        self.stdin().write_all(format!("{line}\n").as_bytes()).await.expect("the program reads its input");
    }

    /// The next line of the standard output, or `None` at its end.
    pub async fn read_line(&mut self) -> Option<String> {
        self.stdout.next_line().await
    }

    /// Skips to the next line of the standard output that contains `text`, and returns that line.
    pub async fn wait_for_stdout(&mut self, text: &str) -> String {
        self.stdout.find(text).await
    }

    /// Skips to the next line of the standard error that contains `text`, and returns that line.
    pub async fn wait_for_stderr(&mut self, text: &str) -> String {
        self.stderr.find(text).await
    }

    /// Closes the standard output.
    pub fn close_stdout(&mut self) {
        self.stdout = Output(None);
    }

    /// Sends a signal, for example `TERM`.
    #[cfg(unix)]
    pub fn signal(&self, name: &str) {
        signal(self.id(), name);
    }

    /// Kills the program, and waits for its exit.
    pub async fn kill(mut self) {
        self.child.kill().await.expect("a child can be killed");
    }

    /// Closes the standard input, and waits for the exit.
    pub async fn exited(mut self) -> ProcessOutput {
        self.stdin = None;
        self.wait_for_exit().await
    }

    /// Waits for the exit, while the standard input stays open.
    pub async fn wait_for_exit(mut self) -> ProcessOutput {
        let (stdout, stderr) = (self.stdout.rest().await, self.stderr.rest().await);
        let status = timeout(STEP_TIMEOUT, self.child.wait()).await.expect("the program exits in time");
        ProcessOutput { code: status.expect("a child has a status").code().unwrap_or(-1), stdout, stderr }
    }
}

// === impl Output ===

impl<R: AsyncRead + Unpin> Output<R> {
    fn new(stream: Option<R>) -> Self {
        Self(stream.map(|stream| BufReader::new(stream).lines()))
    }

    async fn next_line(&mut self) -> Option<String> {
        let line = timeout(STEP_TIMEOUT, self.0.as_mut()?.next_line()).await;
        line.expect("the program prints or exits in time").expect("the output is UTF-8")
    }

    async fn find(&mut self, text: &str) -> String {
        let mut skipped = Vec::new();
        let lines = self.0.as_mut().expect("the output is piped");
        while let Ok(Ok(Some(line))) = timeout(STEP_TIMEOUT, lines.next_line()).await {
            if line.contains(text) {
                return line;
            }
            skipped.push(line);
        }
        panic!("the program did not print `{text}`, only {skipped:?}");
    }

    async fn rest(&mut self) -> String {
        let mut rest = String::new();
        while let Some(line) = self.next_line().await {
            rest.extend([&line, "\n"]);
        }
        rest
    }
}
