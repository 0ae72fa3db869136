//! A Redis stream with `appendfsync always`, and a minimal client for it.

use std::{
    collections::VecDeque,
    io::Write,
    net::{Ipv4Addr, TcpListener},
    rc::Rc,
};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use qmesh_bench_harness::usage::Process;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    sync::Mutex,
};

use super::{Delivered, NAME, PREFETCH, Receiver, Sender, System};
use crate::{
    compare::Trial,
    server::{Server, ServerProgram},
};

pub(crate) const PROGRAM: ServerProgram = ServerProgram {
    name: "redis-server",
    install_hint: "`apt install redis-server`",
    ready_text: "Ready to accept connections",
};

/// The server's arguments. Snapshots and log rewrites are disabled, since they would only slow Redis down.
const SETTINGS: &str = "--bind 127.0.0.1 --appendonly yes --appendfsync always --appenddirname data --auto-aof-rewrite-percentage 0";
const KEY: &[u8] = NAME.as_bytes();

pub(super) struct Redis {
    port: u16,
    server: Server,
}

/// The connection of one sender. Senders do not share a connection, because Redis syncs once per event loop
/// iteration and reads only 16 KiB from each connection in that iteration.
pub(super) struct Connection(Mutex<BufReader<TcpStream>>);

/// A member of a consumer group.
struct Consumer {
    /// The connection that reads entries.
    reads: Connection,
    /// The connection that acknowledges and deletes entries.
    acks: Rc<Connection>,
    /// The id, field and value of each entry that was read ahead.
    read_ahead: VecDeque<Bytes>,
}

impl Connection {
    /// Sends commands in one write. Returns the strings and numbers in their replies, flattened.
    async fn execute(&self, commands: &[&[&[u8]]]) -> Result<VecDeque<Bytes>> {
        let mut request = Vec::new();
        for words in commands {
            write!(request, "*{}\r\n", words.len())?;
            for word in *words {
                write!(request, "${}\r\n", word.len())?;
                request.reserve(word.len() + 2);
                request.extend_from_slice(word);
                request.extend_from_slice(b"\r\n");
            }
        }
        let mut stream = self.0.lock().await;
        stream.write_all(&request).await?;
        let (mut values, mut remaining) = (VecDeque::new(), commands.len());
        while remaining > 0 {
            let mut line = String::new();
            stream.read_line(&mut line).await?;
            remaining -= 1;
            match line.trim_end().split_at_checked(1).context("Redis has closed the connection")? {
                ("*", count) => remaining += count.parse::<usize>()?,
                ("+" | ":", text) => values.push_back(Bytes::copy_from_slice(text.as_bytes())),
                ("$", length) => {
                    let mut value = vec![0; length.parse::<usize>()? + 2];
                    stream.read_exact(&mut value).await?;
                    value.truncate(value.len() - 2);
                    values.push_back(value.into());
                }
                _ => bail!("unexpected Redis reply: {line:?}"),
            }
        }
        Ok(values)
    }
}

// === impl Redis, Connection, Consumer ===

impl System for Redis {
    type Sender = Connection;

    async fn start(trial: Trial<'_>) -> Result<Self> {
        // Pick a free port here, because Redis cannot. If another process binds the port first, Redis exits.
        let port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port();
        let number = port.to_string();
        let args: Vec<_> = SETTINGS.split(' ').chain(["--save", "", "--port", &number]).collect();
        Ok(Self { port, server: PROGRAM.start(trial.folder, &args).await? })
    }

    fn usage(&self) -> Process {
        self.server.usage
    }

    async fn sender(&self) -> Result<Connection> {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port)).await?;
        stream.set_nodelay(true)?;
        Ok(Connection(Mutex::new(BufReader::with_capacity(64 << 10, stream))))
    }

    async fn receiver(&self) -> Result<impl Receiver> {
        let reads = self.sender().await?;
        reads.execute(&[&[b"XGROUP", b"CREATE", KEY, KEY, b"0", b"MKSTREAM"]]).await?;
        Ok(Consumer { reads, acks: Rc::new(self.sender().await?), read_ahead: VecDeque::new() })
    }

    async fn stored(&self) -> Result<u64> {
        let length = self.sender().await?.execute(&[&[b"XLEN", KEY]]).await?;
        Ok(str::from_utf8(&length[0])?.parse()?)
    }
}

impl Sender for Connection {
    async fn send(&self, payload: Bytes) -> Result<()> {
        self.execute(&[&[b"XADD", KEY, b"*", b"p", &payload]]).await.map(drop)
    }
}

impl Receiver for Consumer {
    async fn next(&mut self) -> Result<Delivered> {
        if self.read_ahead.is_empty() {
            let read = format!("XREADGROUP GROUP {NAME} {NAME} COUNT {PREFETCH} BLOCK 0 STREAMS {NAME} >");
            self.read_ahead =
                self.reads.execute(&[&read.split(' ').map(str::as_bytes).collect::<Vec<_>>()]).await?;
            let _stream = self.read_ahead.pop_front();
        }
        let [Some(id), _field, Some(payload)] = [(); 3].map(|()| self.read_ahead.pop_front()) else {
            bail!("Redis returned an incomplete entry")
        };
        let acks = Rc::clone(&self.acks);
        let ack =
            async move { acks.execute(&[&[b"XACK", KEY, KEY, &id], &[b"XDEL", KEY, &id]]).await.map(drop) };
        Ok(Delivered { payload, ack: Box::pin(ack) })
    }
}
