//! qtalk's calls, encoded as CBOR, over its stream multiplexer qmux on TCP, without a mesh and without TLS.
//! Each call opens a channel, as the protocol demands.

use std::net::Ipv4Addr;

use anyhow::Result;
use bytes::Bytes;
use qmesh_bench_harness::{
    host::Host,
    system::{Client, System, Target, Threads},
};
use qmesh_qtalk::{Codec, Config, Handlers, Peer, PeerConfig, Session};
use tokio::net::{TcpListener, TcpStream};

/// qtalk.
pub(super) struct Qtalk;

/// A client of one server.
#[derive(Clone)]
pub(super) struct Caller(Peer);

impl System for Qtalk {
    const NAME: &'static str = "qtalk";
    const THREADS: Threads = Threads::One;
    const SCENARIOS: &'static [&'static str] = &["latency", "calls64", "calls256", "calls16k"];
    type Client = Caller;

    async fn serve(host: Host) -> Result<()> {
        let handlers =
            Handlers::new().function("bench.Echo", |_, (payload,): (Bytes,)| async { Ok(payload) });
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        host.ready(listener.local_addr()?.port())?;
        let mut peers = Vec::new();
        loop {
            let stream = listener.accept().await?.0;
            peers.retain(|peer: &Peer| !peer.session().is_closed());
            peers.push(peer(stream, handlers.clone())?);
        }
    }

    async fn connect(target: Target) -> Result<Caller> {
        Ok(Caller(peer(TcpStream::connect(target.address()).await?, Handlers::new())?))
    }
}

fn peer(stream: TcpStream, handlers: Handlers) -> Result<Peer> {
    stream.set_nodelay(true)?;
    Ok(Peer::new(Session::new(stream, Config::default()), PeerConfig::new(Codec::Cbor), handlers))
}

// === impl Caller ===

impl Client for Caller {
    async fn call(&mut self, payload: Bytes) -> Result<Bytes> {
        Ok(self.0.call("bench.Echo", &(payload,)).await?)
    }
}
