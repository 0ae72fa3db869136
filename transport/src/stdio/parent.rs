//! The standard input and output of this process, for a session with its parent.

use std::{fs::File, io, os::fd::AsFd as _};

use rustix::stdio::{dup2_stdin, dup2_stdout};
use tokio::{
    net::unix::pipe::{Receiver, Sender},
    runtime::Handle,
};

use super::pipes::Pipes;

/// Takes over this process's standard input and output. Afterwards, other code reads nothing from standard
/// input, and its writes to standard output go to standard error.
///
/// # Errors
/// Either stream is not a pipe, or both were already taken. They are then left unchanged.
pub(super) fn take() -> io::Result<Pipes<Receiver, Sender>> {
    let no_pipe = |error: io::Error| {
        let why = "standard input and output are not pipes to a parent process that is a node";
        io::Error::new(error.kind(), format!("{why} ({error})"))
    };
    if Handle::try_current().is_err() {
        return Err(io::Error::other("a stdio session needs a running tokio runtime"));
    }
    let input = Receiver::from_owned_fd(io::stdin().as_fd().try_clone_to_owned()?).map_err(no_pipe)?;
    let output = Sender::from_owned_fd(io::stdout().as_fd().try_clone_to_owned()?).map_err(no_pipe)?;
    dup2_stdin(File::open("/dev/null")?)?;
    dup2_stdout(io::stderr())?;
    Ok(Pipes::new(input, output))
}
