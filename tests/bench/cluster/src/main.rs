//! ractor_cluster: actors of another node, found through a process group and called over TCP
//! without TLS.

mod service;

use std::{
    net::{Ipv4Addr, TcpListener},
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use qmesh_bench_harness::{
    host::Host,
    load::Flow,
    system::{Client, Entry, System, Target, Threads},
};
use ractor::{Actor, ActorRef, concurrency::oneshot, pg, rpc::CallResult};
use ractor_cluster::{NodeServer, NodeServerMessage, client_connect};
use tokio::time::{Instant, sleep};

use crate::service::{Message, Service};

static SYSTEMS: &[Entry] = &[Entry::of::<RactorCluster>()];

/// The ractor_cluster system.
struct RactorCluster;

/// The actors of the other node, one for each service.
#[derive(Clone)]
struct Caller {
    actors: Vec<ActorRef<Message>>,
}

/// Timeout and poll interval for discovering the other node's actors.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// A one-way sender requests an acknowledgement after this many messages, and keeps at most two requests
/// outstanding. This provides flow control, since all queues on the way are unbounded.
const MESSAGES_PER_ACK: u64 = 10_000;

fn main() -> Result<()> {
    qmesh_bench_harness::run(SYSTEMS)
}

impl System for RactorCluster {
    const NAME: &'static str = "ractor_cluster";
    const THREADS: Threads = Threads::One;
    const SCENARIOS: &'static [&'static str] =
        &["latency", "calls64", "calls256", "calls16k", "oneway", "oneway8"];
    type Client = Caller;

    async fn serve(host: Host) -> Result<()> {
        for number in 0..host.scenario.services() {
            let (actor, _) = Actor::spawn(None, Service, host.counter()).await?;
            pg::join(group(number), vec![actor.get_cell()]);
        }
        let port = free_port()?;
        let _node = node("server", port).await?;
        host.ready(port)?;
        std::future::pending().await
    }

    async fn connect(target: Target) -> Result<Caller> {
        let node = node("client", free_port()?).await?;
        client_connect(&node, target.address()).await?;
        let mut actors = Vec::new();
        for number in 0..target.scenario.services() {
            actors.push(wait_for_actor(number).await?);
        }
        Ok(Caller { actors })
    }
}

/// The process group of a service.
fn group(number: usize) -> String {
    format!("bench-{number}")
}

/// Returns a port that was free a moment ago. A ractor node cannot use port 0, since it does not report the
/// port that it gets.
fn free_port() -> Result<u16> {
    Ok(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port())
}

async fn node(name: &str, port: u16) -> Result<ActorRef<NodeServerMessage>> {
    let (cookie, host) = ("bench".to_owned(), "localhost".to_owned());
    let server = NodeServer::new(port, cookie, name.to_owned(), host, None, None)
        .with_listen_addr(Ipv4Addr::LOCALHOST.into());
    Ok(Actor::spawn(None, server, ()).await?.0)
}

/// Waits for the actor of a service to appear.
async fn wait_for_actor(number: usize) -> Result<ActorRef<Message>> {
    let begin = Instant::now();
    loop {
        if let Some(actor) = pg::get_members(&group(number)).into_iter().next() {
            return Ok(actor.into());
        }
        ensure!(begin.elapsed() < DISCOVERY_TIMEOUT, "the other node has no service {number}");
        sleep(POLL_INTERVAL).await;
    }
}

// === impl Caller ===

impl Client for Caller {
    async fn call(&mut self, payload: Bytes) -> Result<Bytes> {
        match self.actors[0].call(|reply| Message::Echo(payload.into(), reply), None).await? {
            CallResult::Success(response) => Ok(response.into()),
            CallResult::Timeout | CallResult::SenderError => bail!("the actor did not answer"),
        }
    }

    async fn send_all(&mut self, service: usize, mut flow: Flow) -> Result<()> {
        let actor = self.actors.get(service).context("no such service")?;
        let mut pending_ack = None;
        for number in 1..=u64::MAX {
            let Some(message) = flow.next() else { break };
            actor.send_message(Message::Tell(message.to_vec())).ok().context("the actor has stopped")?;
            if number % MESSAGES_PER_ACK == 0 {
                let (ack_sender, response) = oneshot();
                let ack_request = Message::Echo(Vec::new(), ack_sender.into());
                actor.send_message(ack_request).ok().context("the actor has stopped")?;
                if let Some(earlier) = pending_ack.replace(response) {
                    earlier.await.context("the actor did not answer")?;
                }
            }
        }
        Ok(())
    }
}
