//! One client of NATS, from its greeting to its end.

use std::{
    collections::BTreeMap,
    io,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::{Buf as _, BytesMut};
use qmesh::{Decision, PeerIdentity};
use serde::Deserialize;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::TcpStream,
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval, timeout},
};

use crate::{
    nats::{
        Shared,
        command::{self, Command, Violation},
        output::{Outlet, Output},
        request::{Answer, NO_RESPONDERS, Request},
    },
    outside::{Lapsed, Named, check_proof},
    topics::{self, PAYLOAD_BYTES_MAX, Parts, Subscribe, Subscription, TopicError, check_topic, matches},
};

/// How long a client may take for TLS, and then to name itself.
const GREETING_MAX: Duration = Duration::from_secs(5);
/// How long the last bytes may take.
const GOODBYE_MAX: Duration = Duration::from_secs(2);
/// How often the rights of a client are checked again.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// After this silence a client gets a ping, and after twice as long it is disconnected.
const SILENCE_MAX: Duration = Duration::from_secs(120);
/// How many calls of one client may be under way.
const CALLS_MAX: usize = 256;
/// How many subscriptions one client may have.
const CLIENT_SUBSCRIPTIONS_MAX: usize = 1024;
const READ_BYTES: usize = 32 << 10;

/// What a client says in `CONNECT`.
#[derive(Deserialize)]
#[serde(default)]
struct Options {
    verbose: bool,
    echo: bool,
    headers: bool,
    no_responders: bool,
    auth_token: Option<String>,
    pass: Option<String>,
}

struct Client {
    shared: Arc<Shared>,
    output: Arc<Output>,
    /// Marks the messages of this client.
    origin: u64,
    certificate: Option<PeerIdentity>,
    options: Options,
    named: Option<Named>,
    may_publish: bool,
    subscriptions: BTreeMap<String, Subscribed>,
    calls: JoinSet<Answer>,
    connected_at: Instant,
    checked_at: Instant,
    heard_at: Instant,
    /// Whether a node has not confirmed the last subscription.
    is_unconfirmed: bool,
    is_pinged: bool,
}

struct Subscribed {
    filter: String,
    outlet: Arc<Outlet>,
    _subscription: Subscription,
}

/// Serves a connection until it ends.
pub(super) async fn serve(shared: Arc<Shared>, stream: TcpStream) {
    if let Err(error) = Box::pin(greet(shared, stream)).await {
        tracing::debug!(target: "qmesh::nats", %error, "a connection has failed");
    }
}

async fn greet(shared: Arc<Shared>, mut stream: TcpStream) -> io::Result<()> {
    let (settings, node) = (&shared.settings, &shared.node);
    // Clients choose features by the version: this is the first one with headers.
    let info = serde_json::json!({
        "server_id": node.id().to_string(), "server_name": node.name(), "version": "2.2.0", "proto": 1, "go": "",
        "host": shared.address.ip(), "port": shared.address.port(), "headers": true, "max_payload": PAYLOAD_BYTES_MAX,
        "auth_required": settings.callers.asks_for_proof(), "tls_required": settings.certificate.is_some(),
    });
    stream.set_nodelay(true)?;
    timeout(GREETING_MAX, stream.write_all(format!("INFO {info}\r\n").as_bytes())).await??;
    let Some(certificate) = &settings.certificate else { return talk(shared, stream, None).await };
    let secured = timeout(GREETING_MAX, certificate.accept(stream, node.credentials())).await??;
    talk(shared, secured.stream, secured.peer).await
}

async fn talk(
    shared: Arc<Shared>,
    stream: impl AsyncRead + AsyncWrite,
    certificate: Option<PeerIdentity>,
) -> io::Result<()> {
    let ((reading, writing), output, now) =
        (tokio::io::split(stream), Arc::<Output>::default(), Instant::now());
    let mut client = Client {
        origin: shared.node.random() | 1,
        shared,
        output: Arc::clone(&output),
        certificate,
        options: Options::default(),
        named: None,
        may_publish: false,
        subscriptions: BTreeMap::new(),
        calls: JoinSet::new(),
        connected_at: now,
        checked_at: now,
        heard_at: now,
        is_unconfirmed: false,
        is_pinged: false,
    };
    let mut written = pin!(output.write_to(writing));
    let violation = tokio::select! {
        biased;
        () = output.overflowed.notified() => Some(Violation::Slow),
        // First, or a client that publishes without a pause would use up each turn of this task.
        failed = &mut written => return failed,
        read = client.read(reading) => read.err(),
    };
    if let Some(violation) = violation {
        let caller = client.named.as_ref().map(|named| named.caller.to_string());
        tracing::debug!(target: "qmesh::nats", caller, %violation, "a client is disconnected");
    }
    drop(client);
    output.end(violation);
    timeout(GOODBYE_MAX, written).await?
}

impl Client {
    /// Handles commands until the client has closed its half.
    async fn read(&mut self, mut stream: impl AsyncRead + Unpin) -> Result<(), Violation> {
        let (mut buffer, mut checks) = (BytesMut::new(), interval(CHECK_EVERY));
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            buffer.reserve(READ_BYTES);
            tokio::select! {
                biased;
                _ = checks.tick() => self.check()?,
                // Until other nodes hear of it, they send messages here that no subscriber takes.
                () = self.output.used_up.notified() => self.drop_used_up(),
                Some(answer) = self.calls.join_next() => answer.iter().for_each(|answer| self.answer(answer.parts())),
                read = stream.read_buf(&mut buffer) => {
                    if !read.is_ok_and(|bytes| bytes > 0) {
                        return Ok(());
                    }
                    let mut rest = &buffer[..];
                    while let Some(command) = command::take(&mut rest)? {
                        self.handle(command).await?;
                        // A command may wait for seconds, and a buffer has many.
                        if self.checked_at.elapsed() > CHECK_EVERY {
                            self.heard_at = Instant::now();
                            self.check()?;
                        }
                    }
                    buffer.advance(buffer.len() - rest.len());
                    (self.heard_at, self.is_pinged) = (Instant::now(), false);
                }
            }
        }
    }

    /// Applies what has changed with time: tokens, certificates, revocations, rules, silence.
    fn check(&mut self) -> Result<(), Violation> {
        self.checked_at = Instant::now();
        if self.named.is_none()
            && self.connected_at.elapsed() > GREETING_MAX
            && self.shared.settings.callers.asks_for_proof()
        {
            return Err(Violation::Late);
        }
        self.check_proof()?;
        if !(self.subscriptions.is_empty() || self.may("subscribe")) {
            return Err(Violation::Unauthorized);
        }
        self.may_publish = self.may("publish");
        self.drop_used_up();
        if self.heard_at.elapsed() > SILENCE_MAX && !std::mem::replace(&mut self.is_pinged, true) {
            self.output.line("PING");
        }
        if self.heard_at.elapsed() > 2 * SILENCE_MAX { Err(Violation::Stale) } else { Ok(()) }
    }

    fn drop_used_up(&mut self) {
        self.subscriptions.retain(|_, subscribed| !subscribed.outlet.is_used_up());
    }

    /// Whether the node's rules let the client call this method of the topics.
    fn may(&self, method: &str) -> bool {
        let decide = |named: &Named| self.shared.node.decide(&named.caller, topics::SERVICE, method);
        self.named.as_ref().map(decide) == Some(Decision::Allow)
    }

    fn check_proof(&self) -> Result<(), Violation> {
        let Some(named) = &self.named else { return Ok(()) };
        check_proof(&self.shared.node, &named.caller, named.until).map_err(|why| match why {
            Lapsed::TokenExpired | Lapsed::CertificateExpired => Violation::Expired,
            Lapsed::Revoked => Violation::Unauthorized,
        })
    }

    async fn handle(&mut self, command: Command<'_>) -> Result<(), Violation> {
        if self.named.is_none() {
            self.name(command)?;
        }
        let done = match command {
            Command::Connect(_) => Ok(()),
            Command::Publish(parts) => self.publish(parts).await,
            Command::Subscribe { filter, group, sid } => Box::pin(self.subscribe(filter, group, sid)).await,
            Command::Unsubscribe { sid, after } => {
                self.unsubscribe(sid, after.unwrap_or(0));
                Ok(())
            }
            Command::Ping => {
                self.output.line("PONG");
                return Ok(());
            }
            Command::Pong => return Ok(()),
        };
        match done {
            Ok(()) if self.options.verbose => self.output.line("+OK"),
            Ok(()) => {}
            Err(error) => self
                .output
                .error(&error.replace(|character: char| character.is_control() || character == '\'', "")),
        }
        Ok(())
    }

    /// Names the client at its first command.
    fn name(&mut self, first: Command<'_>) -> Result<(), Violation> {
        if let Command::Connect(options) = first {
            self.options = serde_json::from_str(options).map_err(|_no_json| Violation::Malformed)?;
        }
        let token = self
            .options
            .auth_token
            .take()
            .or_else(|| self.options.pass.take())
            .filter(|token| !token.is_empty());
        let named = self.shared.settings.callers.name(self.certificate.as_ref(), token.as_deref());
        let named =
            named.inspect_err(|why| tracing::info!(target: "qmesh::nats", %why, "a client is refused"));
        self.named = Some(named.map_err(|_unnamed| Violation::Unauthorized)?);
        self.may_publish = self.may("publish");
        // The first command may come long after the handshake.
        self.check_proof()
    }

    async fn publish(&mut self, parts: Parts<'_>) -> Result<(), String> {
        if !parts.reply_to.is_empty() && check_topic(parts.reply_to).is_err() {
            return Err("Invalid Publish Subject".to_owned());
        }
        if let Some(request) = Request::of(parts, &self.shared.node)
            && let Some(named) = &self.named
        {
            if self.calls.len() < CALLS_MAX {
                self.calls.spawn(request.call(self.shared.node.clone(), named.caller.clone()));
            } else {
                self.answer(request.refuse("this client has too many calls under way").parts());
            }
            return Ok(());
        }
        if !self.may_publish {
            return Err(format!("Permissions Violation for Publish to \"{}\"", parts.topic));
        }
        let published =
            self.shared.topics.publish_parts(parts, self.origin).await.map_err(|error| match error {
                TopicError::Invalid(_) => "Invalid Publish Subject".to_owned(),
                other => other.to_string(),
            })?;
        if published.subscribers == 0
            && !parts.reply_to.is_empty()
            && self.options.no_responders
            && self.options.headers
        {
            self.answer(Parts { topic: parts.reply_to, reply_to: "", headers: NO_RESPONDERS, payload: &[] });
        }
        Ok(())
    }

    /// Gives a message to this client alone.
    fn answer(&self, parts: Parts<'_>) {
        for subscribed in self.subscriptions.values().filter(|one| matches(&one.filter, parts.topic)) {
            subscribed.outlet.send(parts);
        }
    }

    async fn subscribe(&mut self, filter: &str, group: Option<&str>, sid: &str) -> Result<(), String> {
        self.drop_used_up();
        let Some(named) = self.named.as_ref().filter(|_| self.may("subscribe")) else {
            return Err(format!("Permissions Violation for Subscription to \"{filter}\""));
        };
        if self.subscriptions.contains_key(sid) {
            return Ok(());
        }
        if self.subscriptions.len() >= CLIENT_SUBSCRIPTIONS_MAX {
            return Err("Maximum Subscriptions Exceeded".to_owned());
        }
        let outlet = Arc::new(Outlet {
            output: Arc::clone(&self.output),
            sid: sid.to_owned(),
            takes_headers: self.options.headers,
            not_from: (!self.options.echo).then_some(self.origin),
            is_hurried: self.is_unconfirmed,
            delivered: AtomicU64::new(0),
            most: AtomicU64::new(u64::MAX),
        });
        let request = group.into_iter().fold(Subscribe::to(filter).live_only(), Subscribe::group);
        let subscribed = self.shared.topics.subscribe_for(
            request,
            named.caller.to_string(),
            Some(Box::new(Arc::clone(&outlet))),
        );
        let subscription = subscribed.await.map_err(|error| match error {
            TopicError::Invalid(_) => "Invalid Subject".to_owned(),
            TopicError::Full(_) => "Maximum Subscriptions Exceeded".to_owned(),
            other => other.to_string(),
        })?;
        self.is_unconfirmed = !subscription.unconfirmed().is_empty();
        self.subscriptions.insert(
            sid.to_owned(),
            Subscribed { filter: filter.to_owned(), outlet, _subscription: subscription },
        );
        Ok(())
    }

    fn unsubscribe(&mut self, sid: &str, after: u64) {
        let Some(Subscribed { outlet, .. }) = self.subscriptions.get(sid) else { return };
        outlet.most.store(after, Relaxed);
        if outlet.is_used_up() {
            self.subscriptions.remove(sid);
        }
    }
}

// === impl Options ===

impl Default for Options {
    fn default() -> Self {
        Self { verbose: true, echo: true, headers: false, no_responders: false, auth_token: None, pass: None }
    }
}
