//! The interop service for qtalk, a bidirectional RPC protocol. Its functions call back into their caller, to
//! test other implementations.
//!
//! ```text
//! qtalk_interop stdio | tcp ADDR | unix PATH | ws ADDR | quic ADDR [--codec json|cbor] [--dialect selector|short]
//! ```
//!
//! The defaults are `stdio`, `json` and `selector`. See docs/protocol/qtalk.md.

mod functions;

use anyhow::{Context, bail};
use qmesh_qtalk::{
    Address, Arrival, Dialect, Handlers, ListenOptions, Listener, Peer, PeerConfig, SessionError,
};
use tokio::task::JoinSet;

const USAGE: &str = "usage: qtalk_interop stdio | tcp ADDR | unix PATH | ws ADDR | quic ADDR \
                     [--codec json|cbor] [--dialect selector|short]";

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let (address, config) = parse(std::env::args().skip(1)).context(USAGE)?;
    let handlers = functions::handlers(config.dialect);
    let listener = Listener::bind(&address, ListenOptions::default()).await;
    let mut listener = listener.with_context(|| format!("cannot listen on {address}"))?;
    if matches!(address, Address::Stdio) {
        return serve(listener.accept().await.context("no standard input")?, config, handlers).await;
    }
    eprintln!("listening on {}", listener.address());
    let mut sessions = JoinSet::new();
    while let Some(incoming) = listener.accept().await {
        let session = serve(incoming, config.clone(), handlers.clone());
        sessions.spawn(async { session.await.unwrap_or_else(|why| eprintln!("a session failed: {why:#}")) });
        while sessions.try_join_next().transpose()?.is_some() {}
    }
    Ok(())
}

fn parse(mut words: impl Iterator<Item = String>) -> anyhow::Result<(Address, PeerConfig)> {
    let (mut address, mut config) = (None, PeerConfig::default());
    config.dialect = Some(Dialect::Selector);
    // The Go implementation has no limits, so raise this program's limits to allow a 16 MiB value and a call
    // on every channel.
    (config.frame_bytes_max, config.held_bytes_max, config.calls_max) = (32 << 20, 128 << 20, 4096);
    while let Some(word) = words.next() {
        let mut value = || words.next().with_context(|| format!("`{word}` needs a value"));
        match word.as_str() {
            "--codec" => config.codec = value()?.parse()?,
            "--dialect" => config.dialect = Some(value()?.parse()?),
            "stdio" if address.is_none() => address = Some(Address::Stdio),
            "unix" if address.is_none() => address = Some(Address::Unix(value()?.into())),
            "tcp" | "ws" | "quic" if address.is_none() => {
                address = Some(format!("{word}://{}", value()?).parse()?)
            }
            _ => bail!("`{word}` was not expected"),
        }
    }
    Ok((address.unwrap_or(Address::Stdio), config))
}

async fn serve(incoming: Arrival, config: PeerConfig, handlers: Handlers) -> anyhow::Result<()> {
    let session = incoming.handshake(None).await?.session;
    match Peer::new(session, config, handlers).closed().await {
        SessionError::PeerClosed => Ok(()),
        why => Err(why.into()),
    }
}
