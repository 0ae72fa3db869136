//! Writes a line of JSON for each request that a node forwards or serves.

use std::{
    fs::File,
    io::{self, Write as _},
    net::IpAddr,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Buf;
use http::{HeaderMap, Request, StatusCode, header::USER_AGENT};
use http_body::Frame;
use parking_lot::Mutex;
use qmesh::{Caller, Code, NodeRef, outside::DrainHold};
use serde::Serialize;
use tokio::{
    sync::Notify,
    task::spawn_blocking,
    time::{Instant, sleep},
};

use crate::{grpc, sites, sticky::forwarded_for, telemetry::cut};

/// Maximum bytes of an access log that wait for their file. Further lines are dropped, and counted in a warning.
const UNWRITTEN_BYTES_MAX: usize = 8 << 20;
/// Minimum time between two writes of an access log.
const WRITE_EVERY: Duration = Duration::from_millis(50);
/// The status of a request whose client left before the response, as in nginx.
const CLIENT_CLOSED: u16 = 499;

/// A node's log of HTTP requests, with a line of JSON for each. It never has queries, cookies or credentials.
#[derive(Debug, Default)]
pub struct AccessLog {
    is_open: OnceLock<()>,
    unwritten: Mutex<Unwritten>,
    added: Notify,
}

/// A request in an [`AccessLog`]. Its line is written when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct AccessEntry(Arc<Entry>);

#[derive(Debug)]
struct Entry {
    log: Arc<AccessLog>,
    node: NodeRef,
    started_at: Instant,
    line: Mutex<Line>,
}

#[derive(Debug, Default)]
struct Unwritten {
    lines: Vec<u8>,
    dropped: u64,
    /// Keeps a stopping node from losing them.
    drain: Option<DrainHold>,
}

#[derive(Debug, Default, Serialize)]
struct Line {
    time: String,
    service: Option<String>,
    route: Option<String>,
    method: String,
    host: Option<String>,
    path: String,
    status: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    grpc_status: Option<&'static str>,
    bytes: usize,
    duration_ms: f64,
    client: Option<String>,
    caller: Option<String>,
    user_agent: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    outcome: Option<String>,
}

impl AccessLog {
    /// The log of a node. It records nothing until it is [opened](Self::open).
    #[must_use]
    pub fn of(node: &NodeRef) -> Arc<Self> {
        node.extension(Self::default)
    }

    /// Starts to append to a file, or to standard output for `-`. Each write opens the file again, so it can be rotated.
    ///
    /// # Errors
    /// The file cannot be opened, or the node has a log already.
    pub fn open(node: &NodeRef, path: impl Into<PathBuf>) -> io::Result<()> {
        let (log, path) = (Self::of(node), path.into());
        append(&path, &[])?;
        log.is_open.set(()).map_err(|()| io::Error::other("the node has an access log already"))?;
        node.supervise("http/access-log", move || Arc::clone(&log).write(path.clone()));
        Ok(())
    }

    /// Begins the entry of a request from `peer`, if the log is open. A [`Client`](crate::Client) adds the service and
    /// the route to an entry in the request's extensions.
    pub fn begin<B>(
        self: &Arc<Self>,
        node: &NodeRef,
        request: &Request<B>,
        peer: Option<IpAddr>,
    ) -> Option<AccessEntry> {
        self.is_open.get()?;
        let (headers, text) = (request.headers(), |bytes| cut(&String::from_utf8_lossy(bytes)).to_owned());
        let time = jiff::Timestamp::try_from(node.now()).unwrap_or_default();
        let line = Line {
            time: format!("{time:.3}"),
            method: cut(request.method().as_str()).to_owned(),
            path: cut(request.uri().path()).to_owned(),
            host: sites::authority(request)
                .rsplit('@')
                .next()
                .filter(|it| !it.is_empty())
                .map(|it| cut(it).to_owned()),
            status: CLIENT_CLOSED,
            client: peer.map(|peer| peer.to_string()).or_else(|| forwarded_for(headers).map(text)),
            user_agent: headers.get(USER_AGENT).map(|it| text(it.as_bytes())),
            ..Line::default()
        };
        let (log, node, started_at) = (Arc::clone(self), node.clone(), Instant::now());
        Some(AccessEntry(Arc::new(Entry { log, node, started_at, line: Mutex::new(line) })))
    }

    async fn write(self: Arc<Self>, path: PathBuf) {
        let mut has_failed = false;
        loop {
            self.added.notified().await;
            let Unwritten { lines, dropped, drain } = std::mem::take(&mut *self.unwritten.lock());
            let file = path.clone();
            let written = spawn_blocking(move || append(&file, &lines)).await;
            let error = written.unwrap_or_else(|why| Err(io::Error::other(why))).err();
            if let Some(error) = error.as_ref().filter(|_| !has_failed) {
                tracing::warn!(target: "qmesh::http", %error, "the access log {} loses its lines", path.display());
            }
            if dropped > 0 {
                tracing::warn!(target: "qmesh::http", dropped, "the access log is too slow, and has lost lines");
            }
            has_failed = error.is_some();
            drop(drain);
            sleep(WRITE_EVERY).await;
        }
    }
}

fn append(path: &Path, lines: &[u8]) -> io::Result<()> {
    if path == "-" {
        return io::stdout().write_all(lines);
    }
    File::options().create(true).append(true).open(path)?.write_all(lines)
}

// === impl AccessEntry, Entry ===

impl AccessEntry {
    /// Records the service that the request is for.
    pub fn set_service(&self, service: &str) {
        self.0.line.lock().service = Some(cut(service).to_owned());
    }

    pub(crate) fn set_route(&self, route: Option<&str>) {
        self.0.line.lock().route = route.map(str::to_owned);
    }

    /// Records who has sent the request.
    pub fn set_caller(&self, caller: &Caller) {
        self.0.line.lock().caller = Some(caller.to_string());
    }

    /// Records the head of the response.
    pub fn set_response(&self, status: StatusCode, headers: &HeaderMap) {
        let mut line = self.0.line.lock();
        (line.status, line.grpc_status) = (status.as_u16(), grpc::error_in(headers).map(Code::name));
        line.outcome = headers.get("qmesh-outcome").and_then(|it| it.to_str().ok()).map(str::to_owned);
    }

    /// Records a part of the response's body.
    pub fn add_frame(&self, frame: &Frame<impl Buf>) {
        self.add(frame.data_ref().map_or(0, Buf::remaining), frame.trailers_ref());
    }

    pub(crate) fn add(&self, bytes: usize, trailers: Option<&HeaderMap>) {
        let mut line = self.0.line.lock();
        line.bytes += bytes;
        line.grpc_status = trailers.and_then(grpc::error_in).map(Code::name).or(line.grpc_status);
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        let line = self.line.get_mut();
        line.duration_ms = (self.started_at.elapsed().as_secs_f64() * 1e6).round() / 1e3;
        let mut unwritten = self.log.unwritten.lock();
        if unwritten.lines.len() < UNWRITTEN_BYTES_MAX {
            serde_json::to_writer(&mut unwritten.lines, line).expect("a line has only strings and numbers");
            unwritten.lines.push(b'\n');
        } else {
            unwritten.dropped += 1;
        }
        if unwritten.drain.is_none() {
            unwritten.drain = Some(self.node.hold_drain());
            self.log.added.notify_one();
        }
    }
}
