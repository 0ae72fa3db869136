//! The standard input and output of a child process, as one byte stream.

use std::{
    io,
    pin::{Pin, pin},
    process::Stdio,
    task::{Context, Poll, ready},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf, join},
    process::{Child, ChildStdout, Command},
};

/// The standard output of a child. It reaches EOF when the child exits, and dropping it kills the child.
struct Output {
    child: Child,
    pipe: ChildStdout,
}

/// Spawns a child, leaving standard error as configured in `command`.
pub(super) fn spawn(mut command: Command) -> io::Result<impl AsyncRead + AsyncWrite + Send + 'static> {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    let (input, pipe) = child.stdin.take().zip(child.stdout.take()).expect("stdin and stdout are piped");
    Ok(join(Output { child, pipe }, input))
}

// === impl Output ===

impl AsyncRead for Output {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Poll::Ready(read) = Pin::new(&mut self.pipe).poll_read(cx, buffer) {
            return Poll::Ready(read);
        }
        // Check whether the child has exited, because grandchildren may hold the pipe open after that.
        let _status = ready!(pin!(self.child.wait()).poll(cx))?;
        // Read the pipe directly, because the reactor may not have seen the child's last bytes yet.
        #[cfg(unix)]
        match rustix::io::read(&self.pipe, buffer.initialize_unfilled()) {
            Ok(bytes) => buffer.advance(bytes),
            Err(rustix::io::Errno::AGAIN) => {}
            Err(error) => return Poll::Ready(Err(error.into())),
        }
        Poll::Ready(Ok(()))
    }
}
