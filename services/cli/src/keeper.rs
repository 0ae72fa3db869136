//! Runs a shell line below a *keeper*: a small process that ends all of the line's descendants, even if this
//! process is killed.
//!
//! | stream of the keeper | content |
//! |---|---|
//! | input | A byte asks the program to stop. The end of the input kills it after `ABORT_GRACE`. |
//! | output | A line with the program's process id, and one with its exit status if it exits unasked |
//! | error | The program's standard output and standard error, in their order |

#[cfg(target_os = "linux")]
mod orphans;
mod process;

use std::{collections::BTreeMap, env, ffi::OsString, io, path::Path, process::Stdio};

use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines},
    process::{Child, ChildStderr, ChildStdin, ChildStdout, Command},
};

pub(crate) use self::process::run_if_requested;

/// Changes to the environment. `None` removes a variable.
pub(crate) type Variables = BTreeMap<String, Option<OsString>>;

/// A shell line and its environment. Not `Debug`, since both may be secret.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Launch {
    pub(crate) line: String,
    pub(crate) variables: Variables,
}

/// A running keeper. Dropping it [aborts](Self::abort) the program.
pub(crate) struct Keeper {
    child: Child,
    input: Option<ChildStdin>,
    reports: Lines<BufReader<ChildStdout>>,
}

/// How a program has ended.
pub(crate) struct Ending {
    pub(crate) is_success: bool,
    pub(crate) cause: String,
}

impl Keeper {
    /// Also returns the program's output.
    pub(crate) fn spawn(launch: &Launch) -> io::Result<(Self, ChildStderr)> {
        // This link still works after an upgrade has replaced the file.
        let link = Path::new("/proc/self/exe");
        let mut command = Command::new(if link.exists() { link.to_owned() } else { env::current_exe()? });
        for (name, value) in &launch.variables {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        command.arg(process::ARGUMENT).env(process::LINE_VARIABLE, &launch.line);
        #[cfg(unix)]
        command.arg0(process::NAME);
        #[cfg(windows)]
        command.creation_flags(crate::process_group::CREATE_NEW_PROCESS_GROUP);
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let reports = BufReader::new(child.stdout.take().expect("the stream is piped")).lines();
        let output = child.stderr.take().expect("the stream is piped");
        Ok((Self { input: child.stdin.take(), child, reports }, output))
    }

    /// Returns the program's process id, or `None` if it has not started. Call it first. Cancel safe.
    pub(crate) async fn started(&mut self) -> io::Result<Option<u32>> {
        Ok(self.reports.next_line().await?.and_then(|line| line.parse().ok()))
    }

    /// Waits until the program and its descendants are gone. Cancel safe.
    pub(crate) async fn ended(&mut self) -> io::Result<Ending> {
        let status = self.child.wait().await?;
        let cause = self.reports.next_line().await?.unwrap_or_else(|| format!("its keeper: {status}"));
        Ok(Ending { is_success: status.success(), cause })
    }

    /// Sends SIGTERM to the program's group, and to its other descendants once the group has ended.
    pub(crate) async fn terminate(&mut self) -> io::Result<()> {
        let Some(input) = &mut self.input else { return Ok(()) };
        match input.write_all(b"\n").await {
            // The program has just exited.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            written => written,
        }
    }

    /// Like [`terminate`](Self::terminate), but SIGKILL soon follows.
    pub(crate) fn abort(&mut self) {
        self.input = None;
    }
}
