//! The hello exchange that precedes a session on a byte stream.
//!
//! Between processes on one host, TLS is only used for authentication and is then switched off: encryption
//! would dominate the time of a large transfer, and only the kernel sees the bytes. Each side sends its
//! process id inside TLS, and compares the peer's with the id that the OS reports for the other end of the
//! socket. If they differ, the stream passes through another process, possibly to another host, and stays
//! encrypted.

use bytes::{Buf as _, BytesMut};

use super::{reason::GreetError, wire::Wire};
use crate::mux::{Allowed, Hello, get_plain, put_plain};

/// The result of the hello exchange.
pub(super) struct Greeted {
    pub(super) theirs: Allowed,
    /// Bytes that the peer sent after the exchange.
    pub(super) early: BytesMut,
}

/// Runs the TLS handshake. Returns any bytes that the peer sent after it.
pub(super) async fn tls_handshake(wire: &mut Wire) -> Result<BytesMut, GreetError> {
    let mut received = BytesMut::new();
    while wire.is_handshaking() {
        wire.step(&mut received).await?;
    }
    Ok(received)
}

/// Runs the dialer's side of the exchange. The acceptor's hello confirms that it has accepted us, which a TLS
/// 1.3 dialer does not know when its handshake completes. `process` is the id of the process at the other
/// end, if the stream is local.
pub(super) async fn greet(
    wire: &mut Wire,
    allowed: Allowed,
    process: Option<u32>,
) -> Result<Greeted, GreetError> {
    let mut received = tls_handshake(wire).await?;
    send_hello(wire, allowed, process, false);
    let hello = receive_hello(wire, &mut received).await?;
    if hello.sees_process {
        let ends_tls = process.is_some() && hello.process == process;
        let mut answer = BytesMut::new();
        put_plain(&mut answer, ends_tls);
        wire.write(&answer);
        if ends_tls {
            wire.switch_to_plaintext();
        }
    }
    Ok(Greeted { theirs: hello.allowed, early: received })
}

/// Runs the acceptor's side of the exchange. `received` holds the bytes that the dialer sent after the TLS
/// handshake.
pub(super) async fn answer(
    wire: &mut Wire,
    mut received: BytesMut,
    allowed: Allowed,
    process: Option<u32>,
) -> Result<Greeted, GreetError> {
    let hello = receive_hello(wire, &mut received).await?;
    let sees_process = process.is_some() && hello.process == process;
    send_hello(wire, allowed, process, sees_process);
    if sees_process {
        // The bytes after the dialer's reply may be plaintext.
        wire.read_records();
        let ends_tls = loop {
            match get_plain(&received)? {
                Some(ends_tls) => break ends_tls,
                None => wire.step(&mut received).await?,
            }
        };
        received.clear();
        if ends_tls { wire.switch_to_plaintext() } else { wire.stay_encrypted() }
    }
    Ok(Greeted { theirs: hello.allowed, early: received })
}

fn send_hello(wire: &mut Wire, allowed: Allowed, process: Option<u32>, sees_process: bool) {
    let mut hello = Hello::new(allowed);
    (hello.process, hello.sees_process) = (process.map(|_| std::process::id()), sees_process);
    let mut bytes = BytesMut::new();
    hello.put(&mut bytes);
    wire.write(&bytes);
}

async fn receive_hello(wire: &mut Wire, received: &mut BytesMut) -> Result<Hello, GreetError> {
    loop {
        if let Some(hello) = Hello::get(received)? {
            received.advance(hello.end);
            return Ok(hello.value);
        }
        wire.step(received).await?;
    }
}
