//! The hello exchange that precedes a session on a byte stream.
//!
//! Between processes on one host, TLS is only used for authentication and is then switched off: encryption
//! would dominate the time of a large transfer, and only the kernel sees the bytes. Each side sends its
//! process id inside TLS, and compares the peer's with the id that the OS reports for the other end of the
//! socket. If they differ, the stream passes through another process, possibly to another host, and stays
//! encrypted.

use bytes::{Buf as _, BytesMut};

use super::{reason::SetupError, wire::Wire};
use crate::mux::{Hello, Limits, get_plain, put_plain};

/// The result of the hello exchange.
pub(super) struct HelloOutcome {
    /// The limits that the peer announced.
    pub(super) theirs: Limits,
    /// Bytes that the peer sent after the exchange.
    pub(super) early_bytes: BytesMut,
}

/// Runs the TLS handshake. Returns any bytes that the peer sent after it.
pub(super) async fn tls_handshake(wire: &mut Wire) -> Result<BytesMut, SetupError> {
    let mut received = BytesMut::new();
    while wire.is_handshaking() {
        wire.send_and_receive(&mut received).await?;
    }
    Ok(received)
}

/// Runs the dialer's side of the exchange. The acceptor's hello confirms that it has accepted us, which a TLS
/// 1.3 dialer does not know when its handshake completes. `process` is the id of the process at the other
/// end, if the stream is local.
pub(super) async fn exchange_as_dialer(
    wire: &mut Wire,
    limits: Limits,
    process: Option<u32>,
) -> Result<HelloOutcome, SetupError> {
    let mut received = tls_handshake(wire).await?;
    send_hello(wire, limits, process, false);
    let hello = receive_hello(wire, &mut received).await?;
    if hello.has_verified_process {
        let switches_to_plaintext = process.is_some() && hello.process == process;
        let mut decision = BytesMut::new();
        // Tell the acceptor whether the stream continues without TLS.
        put_plain(&mut decision, switches_to_plaintext);
        wire.write(&decision);
        if switches_to_plaintext {
            wire.switch_to_plaintext();
        }
    }
    Ok(HelloOutcome { theirs: hello.limits, early_bytes: received })
}

/// Runs the acceptor's side of the exchange. `received` holds the bytes that the dialer sent after the TLS
/// handshake.
pub(super) async fn exchange_as_acceptor(
    wire: &mut Wire,
    mut received: BytesMut,
    limits: Limits,
    process: Option<u32>,
) -> Result<HelloOutcome, SetupError> {
    let hello = receive_hello(wire, &mut received).await?;
    let has_verified_process = process.is_some() && hello.process == process;
    send_hello(wire, limits, process, has_verified_process);
    if has_verified_process {
        // Read one TLS record at a time, because the bytes after the dialer's decision about TLS may be
        // plaintext.
        wire.read_one_record_at_a_time();
        let switches_to_plaintext = loop {
            match get_plain(&received)? {
                Some(switches_to_plaintext) => break switches_to_plaintext,
                None => wire.send_and_receive(&mut received).await?,
            }
        };
        received.clear();
        if switches_to_plaintext { wire.switch_to_plaintext() } else { wire.stay_encrypted() }
    }
    Ok(HelloOutcome { theirs: hello.limits, early_bytes: received })
}

fn send_hello(wire: &mut Wire, limits: Limits, process: Option<u32>, has_verified_process: bool) {
    let mut hello = Hello::new(limits);
    (hello.process, hello.has_verified_process) = (process.map(|_| std::process::id()), has_verified_process);
    let mut bytes = BytesMut::new();
    hello.put(&mut bytes);
    wire.write(&bytes);
}

async fn receive_hello(wire: &mut Wire, received: &mut BytesMut) -> Result<Hello, SetupError> {
    loop {
        if let Some(hello) = Hello::get(received)? {
            received.advance(hello.end);
            return Ok(hello.value);
        }
        wire.send_and_receive(received).await?;
    }
}
