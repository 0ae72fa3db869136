//! The standard input and output of a child process, for a session with it.

use std::{
    io,
    ops::RangeInclusive,
    pin::{Pin, pin},
    task::{Context, Poll, ready},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    process::{Child, ChildStdin, ChildStdout},
};

use super::pipes::Pipes;

/// The TLS record types. The first byte that a node writes is one of them.
const TLS_RECORDS: RangeInclusive<u8> = 0x14..=0x17;
/// Maximum length of unexpected child output to quote in an error.
const EXCERPT_BYTES_MAX: usize = 80;

/// A byte stream over a child's standard input and output. It ends when the child exits.
pub(super) struct ChildStream {
    child: Child,
    pipes: Pipes<ChildStdout, ChildStdin>,
    has_checked_first_byte: bool,
}

// === impl ChildStream ===

impl ChildStream {
    /// Takes a child's two pipes. Returns `None` if either is not piped or was already taken.
    pub(super) fn new(mut child: Child) -> Option<Self> {
        let (input, output) = (child.stdin.take()?, child.stdout.take()?);
        Some(Self { child, pipes: Pipes::new(output, input), has_checked_first_byte: false })
    }

    fn poll_output(&mut self, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if let Poll::Ready(read) = Pin::new(&mut self.pipes).poll_read(cx, buffer) {
            return Poll::Ready(read);
        }
        // Also wait for the child to exit, because its own children may keep its output open.
        let _status = ready!(pin!(self.child.wait()).poll(cx))?;
        match Pin::new(&mut self.pipes).poll_read(cx, buffer) {
            Poll::Ready(read) => Poll::Ready(read),
            Poll::Pending => Poll::Ready(Ok(())),
        }
    }
}

/// Builds the error for a child that is not a node, or that printed something before starting its node.
fn not_a_node(read: &[u8]) -> io::Error {
    let line = read.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let excerpt = String::from_utf8_lossy(&line[..line.len().min(EXCERPT_BYTES_MAX)]);
    let excerpt = excerpt.replace(char::is_control, " ");
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("the child wrote `{excerpt}` to its standard output, which is reserved for the session"),
    )
}

impl AsyncRead for ChildStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(self.poll_output(cx, buffer))?;
        let read = &buffer.filled()[before..];
        if let Some(first) = read.first()
            && !self.has_checked_first_byte
        {
            self.has_checked_first_byte = true;
            if !TLS_RECORDS.contains(first) {
                return Poll::Ready(Err(not_a_node(read)));
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ChildStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.pipes).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.pipes).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.pipes.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipes).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipes).poll_shutdown(cx)
    }
}
