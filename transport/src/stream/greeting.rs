//! What both sides of a stream tell each other before a session begins.
//!
//! Between processes of one host, TLS proves who the two sides are, and then ends: encryption would
//! take most of the time of a large transfer, and nobody but the kernel sees the bytes. Each side says
//! its process id inside TLS, and compares the other's with what the system tells of the other end. If
//! they differ, the stream leads through another process, perhaps to another host, and stays encrypted.

use bytes::{Buf as _, BytesMut};

use super::{reason::GreetError, wire::Wire};
use crate::mux::{Allowed, Hello, get_plain, put_plain};

/// What the two sides have told each other.
pub(super) struct Greeted {
    pub(super) theirs: Allowed,
    /// What the peer has sent after that.
    pub(super) early: BytesMut,
}

/// Runs the handshake of TLS. Returns what the peer has sent after it.
pub(super) async fn shake_hands(wire: &mut Wire) -> Result<BytesMut, GreetError> {
    let mut received = BytesMut::new();
    while wire.is_handshaking() {
        wire.step(&mut received).await?;
    }
    Ok(received)
}

/// Says what we allow, and learns by the answer that the acceptor has accepted us: in TLS 1.3 a dialer
/// is done before that. `process` is the one at the other end, if the stream stays within this host.
pub(super) async fn greet(
    wire: &mut Wire,
    allowed: Allowed,
    process: Option<u32>,
) -> Result<Greeted, GreetError> {
    let mut received = shake_hands(wire).await?;
    say(wire, allowed, process, false);
    let hello = hear(wire, &mut received).await?;
    if hello.sees_process {
        let ends_tls = process.is_some() && hello.process == process;
        let mut answer = BytesMut::new();
        put_plain(&mut answer, ends_tls);
        wire.write(&answer);
        if ends_tls {
            wire.go_on_plain();
        }
    }
    Ok(Greeted { theirs: hello.allowed, early: received })
}

/// Answers a dialer, of whom `received` has come after the handshake of TLS.
pub(super) async fn answer(
    wire: &mut Wire,
    mut received: BytesMut,
    allowed: Allowed,
    process: Option<u32>,
) -> Result<Greeted, GreetError> {
    let hello = hear(wire, &mut received).await?;
    let sees_process = process.is_some() && hello.process == process;
    say(wire, allowed, process, sees_process);
    if sees_process {
        // What follows the answer may not be encrypted.
        wire.read_records();
        let ends_tls = loop {
            match get_plain(&received)? {
                Some(ends_tls) => break ends_tls,
                None => wire.step(&mut received).await?,
            }
        };
        received.clear();
        if ends_tls { wire.go_on_plain() } else { wire.stay_encrypted() }
    }
    Ok(Greeted { theirs: hello.allowed, early: received })
}

fn say(wire: &mut Wire, allowed: Allowed, process: Option<u32>, sees_process: bool) {
    let mut hello = Hello::new(allowed);
    (hello.process, hello.sees_process) = (process.map(|_| std::process::id()), sees_process);
    let mut bytes = BytesMut::new();
    hello.put(&mut bytes);
    wire.write(&bytes);
}

async fn hear(wire: &mut Wire, received: &mut BytesMut) -> Result<Hello, GreetError> {
    loop {
        if let Some(hello) = Hello::get(received)? {
            received.advance(hello.end);
            return Ok(hello.value);
        }
        wire.step(received).await?;
    }
}
