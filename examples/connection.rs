//! A connection as a state machine. Each state holds its pipe and its timeout, so leaving a state cancels
//! both, and closes the socket that the pipe owns. No late result or timeout reaches the next state.

#![expect(clippy::print_stdout, reason = "examples print their results")]

use std::{io, net::SocketAddr, time::Duration};

use anyhow::{Result, ensure};
use futures_util::{Stream, stream};
use qmesh::{Backoff, Pipe, Timer, prelude::*};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const SILENCE_TIMEOUT: Duration = Duration::from_secs(1);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));

/// Follows a feed that sends one price per line.
#[qmesh::service(name = "connection.Prices")]
trait Prices {
    async fn latest(&self) -> Option<String>;
}

struct Connection {
    address: SocketAddr,
    state: State,
    backoff: Backoff,
    latest: Option<String>,
}

enum State {
    Waiting { _retry: Timer },
    Connecting { _socket: Pipe, _timeout: Timer },
    Open { _lines: Pipe, timeout: Timer },
}

impl Prices for Connection {
    async fn latest(&self) -> Option<String> {
        self.latest.clone()
    }
}

impl Connection {
    fn new(address: SocketAddr) -> Self {
        Self { address, state: State::Waiting { _retry: Timer::default() }, backoff: BACKOFF, latest: None }
    }

    fn connect(&mut self, cx: &Context) {
        let me = cx.myself(self);
        self.state = State::Connecting {
            _socket: me.pipe(TcpStream::connect(self.address), Self::connected),
            _timeout: me.tell_after(CONNECT_TIMEOUT, Self::retry, "connecting took too long".to_owned()),
        };
    }

    fn connected(&mut self, cx: &Context, socket: io::Result<TcpStream>) {
        match socket {
            Ok(socket) => {
                println!("connected");
                let _lines = cx.myself(self).attach(lines_of(socket), Self::read);
                self.state = State::Open { _lines, timeout: self.silence_timeout(cx) };
            }
            Err(error) => self.retry(cx, format!("cannot connect: {error}")),
        }
    }

    fn read(&mut self, cx: &Context, line: Option<io::Result<String>>) {
        match line {
            Some(Ok(price)) => {
                println!("the price is {price}");
                self.latest = Some(price);
                self.backoff.reset();
                let renewed = self.silence_timeout(cx);
                if let State::Open { timeout, .. } = &mut self.state {
                    *timeout = renewed;
                }
            }
            Some(Err(error)) => self.retry(cx, format!("cannot read: {error}")),
            None => self.retry(cx, "the feed has closed the connection".to_owned()),
        }
    }

    fn silence_timeout(&self, cx: &Context) -> Timer {
        cx.myself(self).tell_after(SILENCE_TIMEOUT, Self::retry, "the feed is silent".to_owned())
    }

    fn retry(&mut self, cx: &Context, why: String) {
        let delay = self.backoff.next_delay(cx.node_ref().random());
        println!("{why}; the next attempt is in {} ms", delay.as_millis());
        self.state = State::Waiting { _retry: cx.myself(self).after(delay, Self::connect) };
    }
}

fn lines_of(socket: TcpStream) -> impl Stream<Item = io::Result<String>> {
    stream::try_unfold(BufReader::new(socket).lines(), async |mut lines| {
        Ok(lines.next_line().await?.map(|line| (line, lines)))
    })
}

#[tokio::main]
async fn main() -> Result<()> {
    let feed = TcpListener::bind("127.0.0.1:0").await?;
    let address = feed.local_addr()?;
    let server = PricesServer::new(move || Connection::new(address)).started(Connection::connect);
    let prices = PricesClient::local(server).await?;

    // The feed closes three connections at once. The actor waits longer after each.
    let start = tokio::time::Instant::now();
    for _ in 0..3 {
        feed.accept().await?;
    }
    let (mut socket, _) = feed.accept().await?;
    ensure!(start.elapsed() >= Duration::from_millis(50 + 100 + 200), "jitter at most halves a delay");
    ensure!(prices.latest().await?.is_none());

    // Each line renews the timeout, so the connection outlasts the first one.
    for price in 40..=45 {
        tokio::time::sleep(SILENCE_TIMEOUT / 4).await;
        socket.write_all(format!("{price}\n").as_bytes()).await?;
    }

    // The feed falls silent. The actor closes its socket, and connects again.
    ensure!(socket.read(&mut [0]).await? == 0, "the actor sends nothing");
    feed.accept().await?;
    ensure!(prices.latest().await?.as_deref() == Some("45"));
    Ok(())
}
