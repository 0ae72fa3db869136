//! The standard input and output of this process, as one byte stream.

use std::io;

use tokio::io::{AsyncRead, AsyncWrite, Join, join};

type Input = Box<dyn AsyncRead + Send + Unpin>;
type Output = Box<dyn AsyncWrite + Send + Unpin>;
/// Standard input and output, joined into one stream.
pub(super) type Streams = Join<Input, Output>;

/// Takes over both streams. From then on, other code in the process reads nothing from standard input.
/// Anything that other code prints is redirected to standard error, where it cannot corrupt the session.
#[cfg(unix)]
pub(super) fn take() -> io::Result<Streams> {
    use std::{
        fs::File,
        os::{
            fd::{AsFd as _, OwnedFd},
            unix::fs::FileTypeExt as _,
        },
    };

    use tokio::net::{UnixStream, unix::pipe};

    let socket = |file: File| {
        let socket = std::os::unix::net::UnixStream::from(OwnedFd::from(file));
        socket.set_nonblocking(true)?;
        UnixStream::from_std(socket)
    };
    let input = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    let output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    // Use non-blocking I/O where possible, because a blocking read would keep the process from exiting.
    // Node.js gives its children sockets instead of pipes.
    let input: Input = match input.metadata()?.file_type() {
        kind if kind.is_fifo() => Box::new(pipe::Receiver::from_file(input)?),
        kind if kind.is_socket() => Box::new(socket(input)?),
        _ => Box::new(tokio::fs::File::from_std(input)),
    };
    let output: Output = match output.metadata()?.file_type() {
        kind if kind.is_fifo() => Box::new(pipe::Sender::from_file(output)?),
        kind if kind.is_socket() => Box::new(socket(output)?),
        _ => Box::new(tokio::fs::File::from_std(output)),
    };
    rustix::stdio::dup2_stdin(File::open("/dev/null")?)?;
    rustix::stdio::dup2_stdout(io::stderr())?;
    Ok(join(input, output))
}

/// Takes both streams. Nothing else may write to standard output.
#[cfg(not(unix))]
pub(super) fn take() -> io::Result<Streams> {
    Ok(join(Box::new(tokio::io::stdin()), Box::new(tokio::io::stdout())))
}
