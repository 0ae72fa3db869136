//! The connection of one NATS client.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::IpAddr,
    pin::pin,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use futures_util::FutureExt as _;
use qmesh::{identity::PeerIdentity, outside::wrong_port::expect_nats, server::Decision};
use qmesh_ingress::budget::{Account, Reservation};
use serde::Deserialize;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _},
    net::TcpStream,
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval, timeout},
};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    nats::{
        Shared,
        command::{self, Command, Violation},
        input::{Input, READ_BYTES},
        output::{Output, SubscriptionSink},
        request::{NO_RESPONDERS, Reply, Request},
    },
    outside::{Lapsed, Named, Share, Unnamed},
    topics::{
        self, CONFIRMATION_MAX, PAYLOAD_BYTES_MAX, Parts, Subscribe, Subscription, check_topic, matches,
    },
};

/// Timeout for the TLS handshake, and then for authentication. After it, the client is disconnected.
const GREETING_MAX: Duration = Duration::from_secs(5);
/// Timeout for flushing the remaining output when a connection closes.
const FLUSH_MAX: Duration = Duration::from_secs(2);
/// How often a client's permissions are rechecked.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Idle time after which a client is pinged. After twice this time, it is disconnected.
const IDLE_MAX: Duration = Duration::from_secs(120);
/// Maximum length of a subscription id. Longer ones are rejected.
const SID_BYTES_MAX: usize = 256;
/// Memory reserved for each client: its task and its input buffer.
const CLIENT_BYTES: usize = READ_BYTES + (16 << 10);
/// Memory reserved for each subscription, apart from the copies of its filter.
const SUBSCRIPTION_BYTES: usize = 1 << 10;
const NOT_ALLOWED: &str = "the rules of this node do not allow it";

/// A connection that the port has accepted.
pub(super) struct Accepted {
    /// The connection's sequence number on this port.
    pub(super) id: u64,
    pub(super) ip: IpAddr,
    /// The connection's slot in the port's connection limit.
    pub(super) share: Share,
}

/// The options that a client sends in `CONNECT`.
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
    /// The account of the client, or of its address until it has authenticated.
    account: Account,
    /// The client's slot in the port's connection limit.
    share: Option<Share>,
    /// Tags this client's messages. The upper 32 bits are a hash of the client's name.
    origin: u64,
    certificate: Option<PeerIdentity>,
    options: Options,
    /// The client's identity, once it has authenticated. `Named` holds the caller, and in `until` the time at
    /// which its credentials expire.
    authenticated: Option<Named>,
    may_publish: bool,
    subscriptions: BTreeMap<String, ClientSubscription>,
    /// The [`filter_key`] and sid of each subscription, since a client may have an inbox for each request.
    by_filter: BTreeSet<(Option<u64>, String)>,
    calls: JoinSet<Option<Reply>>,
    connected_at: Instant,
    checked_at: Instant,
    last_received_at: Instant,
    /// The id of the latest subscription, if the client has not yet waited for other nodes to confirm it.
    unconfirmed: Option<u64>,
    /// Whether a node failed to confirm the previous subscription. The next wait is then shorter, so that an
    /// unresponsive node does not delay every subscription by a full second.
    has_confirmation_failed: bool,
    /// Whether a `PING` was sent since the client last sent anything.
    is_pinged: bool,
}

struct ClientSubscription {
    filter: String,
    group: Option<String>,
    sink: Arc<SubscriptionSink>,
    _subscription: Subscription,
    _reservation: Reservation,
}

/// Serves a connection until it ends.
pub(super) async fn serve(shared: Arc<Shared>, stream: TcpStream, accepted: Accepted) {
    if let Err(error) = Box::pin(greet(shared, stream, accepted)).await {
        tracing::debug!(target: "qmesh::nats", %error, "a connection has failed");
    }
}

/// Sends the `INFO` line, performs the TLS handshake if the port has a certificate, and runs the session.
async fn greet(shared: Arc<Shared>, stream: TcpStream, accepted: Accepted) -> io::Result<()> {
    let (settings, node, account) = (&shared.settings, &shared.node, shared.budget.address(accepted.ip));
    let _reservation = account.clone().lasting().reserve(CLIENT_BYTES).map_err(io::Error::other)?;
    // Clients select features by the server's version. If the server reported an older version, clients would
    // ask for a newer server instead of reporting that JetStream is not enabled.
    let info = serde_json::json!({
        "server_id": node.id().to_string(), "server_name": node.name(), "version": "2.9.0", "proto": 1, "go": "",
        "host": shared.address.ip(), "port": shared.address.port(), "headers": true, "max_payload": PAYLOAD_BYTES_MAX,
        "auth_required": settings.callers.asks_for_proof(), "tls_required": settings.certificate.is_some(),
        "client_id": accepted.id, "client_ip": accepted.ip,
    });
    stream.set_nodelay(true)?;
    let mut stream = expect_nats(stream, "NATS").await?;
    timeout(GREETING_MAX, stream.write_all(format!("INFO {info}\r\n").as_bytes())).await??;
    let Some(certificate) = &settings.certificate else {
        return run_session(shared, stream, None, accepted.share, account).await;
    };
    let secured = timeout(GREETING_MAX, certificate.accept(stream, node.credentials())).await??;
    run_session(shared, secured.stream, secured.peer, accepted.share, account).await
}

async fn run_session(
    shared: Arc<Shared>,
    stream: impl AsyncRead + AsyncWrite,
    certificate: Option<PeerIdentity>,
    share: Share,
    account: Account,
) -> io::Result<()> {
    let ((reading, writing), output, now) =
        (tokio::io::split(stream), Arc::new(Output::new(account.clone())), Instant::now());
    let mut client = Client {
        share: Some(share),
        origin: (shared.node.random() >> 32) | 1,
        shared,
        output: Arc::clone(&output),
        account,
        certificate,
        options: Options::default(),
        authenticated: None,
        may_publish: false,
        subscriptions: BTreeMap::new(),
        by_filter: BTreeSet::new(),
        calls: JoinSet::new(),
        connected_at: now,
        checked_at: now,
        last_received_at: now,
        unconfirmed: None,
        has_confirmation_failed: false,
        is_pinged: false,
    };
    let mut written = pin!(output.write_to(writing));
    let violation = tokio::select! {
        biased;
        () = output.overflowed.notified() => Some(Violation::SlowConsumer),
        // Poll the writer first, or a client that publishes continuously would starve it.
        failed = &mut written => return failed,
        read = client.read(reading) => read.err(),
    };
    if let Some(violation) = violation {
        let caller = client.authenticated.as_ref().map(|authenticated| authenticated.caller.to_string());
        if matches!(
            violation,
            Violation::SlowConsumer | Violation::OutOfMemory | Violation::TooManyConnections
        ) {
            tracing::info!(target: "qmesh::nats", caller, %violation, "a client is disconnected");
        } else {
            tracing::debug!(target: "qmesh::nats", caller, %violation, "a client is disconnected");
        }
    }
    drop(client);
    output.end(
        violation.filter(|violation| !matches!(violation, Violation::SlowConsumer | Violation::OutOfMemory)),
    );
    timeout(FLUSH_MAX, written).await?
}

impl Client {
    /// Handles commands until the client closes its side of the connection.
    async fn read(&mut self, mut stream: impl AsyncRead + Unpin) -> Result<(), Violation> {
        let (mut input, mut checks) = (Input::new(), interval(CHECK_EVERY));
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                _ = checks.tick() => input.check_time().and_then(|()| self.check())?,
                // Unsubscribe promptly, or other nodes keep sending messages that no subscriber accepts.
                () = self.output.exhausted.notified() => self.drop_exhausted(),
                Some(reply) = self.calls.join_next() => {
                    reply.iter().flatten().for_each(|reply| self.reply(reply.parts()));
                }
                read = input.read(&mut stream) => {
                    if !read.is_ok_and(|bytes| bytes > 0) {
                        return Ok(());
                    }
                    let mut rest = input.bytes();
                    while let Some(command) = command::take(&mut rest)? {
                        self.handle(command).await?;
                        // Run the checks here too, because a command may block for seconds and a buffer holds
                        // many commands.
                        if self.checked_at.elapsed() > CHECK_EVERY {
                            self.last_received_at = Instant::now();
                            self.check()?;
                        }
                    }
                    input.keep(rest.len(), &self.account)?;
                    (self.last_received_at, self.is_pinged) = (Instant::now(), false);
                }
            }
        }
    }

    /// Rechecks everything that changes over time: tokens, certificates, revocations, rules and idleness.
    fn check(&mut self) -> Result<(), Violation> {
        self.checked_at = Instant::now();
        if self.authenticated.is_none()
            && self.connected_at.elapsed() > GREETING_MAX
            && self.shared.settings.callers.asks_for_proof()
        {
            return Err(Violation::AuthenticationTimeout);
        }
        self.check_proof()?;
        if !(self.subscriptions.is_empty() || self.is_allowed("subscribe")) {
            self.by_filter.clear();
            for ClientSubscription { filter, group, .. } in std::mem::take(&mut self.subscriptions).values() {
                self.output.refuse(&subscription_to(filter, group.as_deref()), NOT_ALLOWED);
            }
        }
        self.may_publish = self.is_allowed("publish");
        if self.last_received_at.elapsed() > IDLE_MAX && !std::mem::replace(&mut self.is_pinged, true) {
            self.output.line("PING");
        }
        if self.last_received_at.elapsed() > 2 * IDLE_MAX { Err(Violation::Stale) } else { Ok(()) }
    }

    /// Removes the subscriptions that have reached their `UNSUB` message limit.
    fn drop_exhausted(&mut self) {
        for sid in self.output.take_exhausted() {
            if self.subscriptions.get(&sid).is_some_and(|subscribed| subscribed.sink.is_exhausted()) {
                self.remove(&sid);
            }
        }
    }

    /// Whether the node's rules let the client call this method of the topics.
    fn is_allowed(&self, method: &str) -> bool {
        let decide =
            |authenticated: &Named| self.shared.node.decide(&authenticated.caller, topics::SERVICE, method);
        self.authenticated.as_ref().map(decide) == Some(Decision::Allow)
    }

    /// Treats a command as a call of this method of the topics.
    fn admit(&self, method: &str, is_allowed: bool) -> Result<&Named, String> {
        let (node, client) = (&self.shared.node, self.authenticated.as_ref().ok_or(NOT_ALLOWED)?);
        if !is_allowed {
            node.report_refusal(&client.caller, topics::SERVICE, method);
            return Err(NOT_ALLOWED.to_owned());
        }
        node.count_call(&client.caller, topics::SERVICE, method).map_err(|why| why.detail().to_owned())?;
        Ok(client)
    }

    /// Checks that the client's credentials have not expired, or been revoked or withdrawn.
    fn check_proof(&self) -> Result<(), Violation> {
        // A certificate authenticates the client from the handshake on, even if it never sends a command.
        let by_certificate =
            || self.shared.settings.callers.name(Some(self.certificate.as_ref()?), None).ok();
        let Some(authenticated) = self.authenticated.clone().or_else(by_certificate) else { return Ok(()) };
        authenticated.validity().check(&self.shared.node, &authenticated.caller).map_err(|why| match why {
            Lapsed::TokenExpired | Lapsed::CertificateExpired => Violation::Expired,
            Lapsed::LockedOut => Violation::LockedOut,
            _ => Violation::Unauthorized,
        })
    }

    async fn handle(&mut self, command: Command<'_>) -> Result<(), Violation> {
        if self.authenticated.is_none() {
            Box::pin(self.authenticate(command)).await?;
        }
        // Wait for other nodes to confirm earlier subscriptions only before a command that could depend on
        // them.
        if matches!(command, Command::Publish(_) | Command::Ping) {
            self.wait_for_confirmation().await;
        }
        let result = match command {
            Command::Connect(_) => Ok(()),
            Command::Publish(parts) => {
                self.publish(parts).await.map_err(|why| (format!("Publish to \"{}\"", parts.topic), why))
            }
            Command::Unreadable(what) => Err((what.to_owned(), "a subject has to be UTF-8".to_owned())),
            Command::Subscribe { filter, group, sid } => Box::pin(self.subscribe(filter, group, sid))
                .await
                .map_err(|why| (subscription_to(filter, group), why)),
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
        match result {
            Ok(()) if self.options.verbose => {
                self.wait_for_confirmation().await;
                self.output.line("+OK");
            }
            Ok(()) => {}
            Err((what, why)) => self.output.refuse(&what, &why),
        }
        Ok(())
    }

    /// Waits until the other nodes have the subscriptions of this client.
    async fn wait_for_confirmation(&mut self) {
        let Some(id) = self.unconfirmed.take() else { return };
        let limit = if self.has_confirmation_failed { CONFIRMATION_MAX / 50 } else { CONFIRMATION_MAX };
        self.has_confirmation_failed = !Box::pin(self.shared.topics.confirm(id, limit)).await.is_empty();
    }

    /// Authenticates the client on its first command.
    async fn authenticate(&mut self, first: Command<'_>) -> Result<(), Violation> {
        if let Command::Connect(options) = first {
            self.options = serde_json::from_str(options).map_err(|_no_json| Violation::Malformed)?;
        }
        let token = self
            .options
            .auth_token
            .take()
            .or_else(|| self.options.pass.take())
            .filter(|token| !token.is_empty());
        let authenticated =
            self.shared.settings.callers.authenticate(self.certificate.as_ref(), token.as_deref()).await;
        let authenticated = authenticated.map_err(|why| match why {
            // Clients stop reconnecting after repeated authorization errors, but not after a timeout.
            Unnamed::KeysUnavailable => Violation::AuthenticationTimeout,
            _ => Violation::Unauthorized,
        })?;
        self.account = self.shared.budget.caller(&authenticated.caller);
        self.output.charge_to(self.account.clone());
        let name = self.authenticated.insert(authenticated).caller.to_string();
        self.share = None;
        self.share = Some(self.shared.clients.take(&name, 1).ok_or(Violation::TooManyConnections)?);
        self.origin |= xxh3_64(name.as_bytes()) << 32;
        self.may_publish = self.is_allowed("publish");
        // Check the credentials again, because the first command may come long after the handshake.
        self.check_proof()
    }

    async fn publish(&mut self, parts: Parts<'_>) -> Result<(), String> {
        let Parts { reply_to, headers, .. } = parts;
        if !reply_to.is_empty() {
            check_topic(reply_to).map_err(|error| error.to_string())?;
        }
        if !(headers.is_empty() || (headers.starts_with(b"NATS/1.0") && headers.ends_with(b"\r\n\r\n"))) {
            return Err("headers must begin with NATS/1.0, and end with an empty line".to_owned());
        }
        if let Some(request) = Request::of(parts, &self.shared.node, &self.account)
            && let Some(named @ Named { caller, .. }) = &self.authenticated
        {
            let share = self.shared.calls.take(&caller.to_string(), 1);
            match share.filter(|_| self.shared.calls_per_client.admits(self.calls.len())) {
                Some(share) => {
                    let call = request.call(Arc::clone(&self.shared), named.clone());
                    self.calls.spawn(
                        self.shared.node.task_group("nats/requests").run(call.inspect(move |_| drop(share))),
                    );
                }
                None => self.reply(request.refuse("this client has too many calls in flight").parts()),
            }
            return Ok(());
        }
        self.admit("publish", self.may_publish)?;
        let topics = &self.shared.topics;
        let published = topics
            .publish_parts(parts, self.origin)
            .await
            .map_err(|error| topics.name_blocker(error).to_string())?;
        if published.subscribers == 0
            && !parts.reply_to.is_empty()
            && self.options.no_responders
            && self.options.headers
        {
            self.reply(Parts { topic: parts.reply_to, reply_to: "", headers: NO_RESPONDERS, payload: &[] });
        }
        Ok(())
    }

    /// Sends a message to this client only.
    fn reply(&self, parts: Parts<'_>) {
        let with_key =
            |key: Option<u64>| self.by_filter.range((key, String::new())..).take_while(move |it| it.0 == key);
        let candidates = with_key(None).chain(with_key(Some(xxh3_64(parts.topic.as_bytes()))));
        let candidates = candidates.map(|(_, sid)| &self.subscriptions[sid]);
        for subscribed in candidates.filter(|one| matches(&one.filter, parts.topic)) {
            subscribed.sink.send(parts);
        }
    }

    async fn subscribe(&mut self, filter: &str, group: Option<&str>, sid: &str) -> Result<(), String> {
        self.drop_exhausted();
        let authenticated = self.admit("subscribe", self.is_allowed("subscribe"))?;
        if sid.len() > SID_BYTES_MAX {
            return Err(format!("the id of a subscription may have at most {SID_BYTES_MAX} bytes"));
        }
        if self.subscriptions.contains_key(sid) {
            return Ok(());
        }
        // The filter is copied into the tables of this node, and into the updates for other nodes.
        let bytes = SUBSCRIPTION_BYTES + 4 * (filter.len() + group.map_or(0, str::len)) + sid.len();
        let _reservation = self.account.clone().lasting().reserve(bytes).map_err(|why| why.to_string())?;
        let sink = Arc::new(SubscriptionSink {
            output: Arc::clone(&self.output),
            sid: sid.to_owned(),
            supports_headers: self.options.headers,
            excluded_origin: (!self.options.echo).then_some(self.origin),
            delivered: AtomicU64::new(0),
            max_messages: AtomicU64::new(u64::MAX),
        });
        let request = group.into_iter().fold(Subscribe::to(filter).live_only(), Subscribe::group);
        let subscribed = self.shared.topics.subscribe_for(
            request,
            authenticated.caller.to_string(),
            Some(Box::new(Arc::clone(&sink))),
        );
        let subscription = subscribed.await.map_err(|error| error.to_string())?;
        self.unconfirmed = Some(subscription.id());
        self.by_filter.insert((filter_key(filter), sid.to_owned()));
        let (filter, group) = (filter.to_owned(), group.map(str::to_owned));
        self.subscriptions.insert(
            sid.to_owned(),
            ClientSubscription { filter, group, sink, _subscription: subscription, _reservation },
        );
        Ok(())
    }

    fn unsubscribe(&mut self, sid: &str, after: u64) {
        if self.subscriptions.get(sid).is_some_and(|subscribed| subscribed.sink.limit(after)) {
            self.remove(sid);
        }
    }

    fn remove(&mut self, sid: &str) {
        if let Some((sid, removed)) = self.subscriptions.remove_entry(sid) {
            self.by_filter.remove(&(filter_key(&removed.filter), sid));
        }
    }
}

/// The hash of a filter without wildcards.
fn filter_key(filter: &str) -> Option<u64> {
    (!filter.contains(['*', '>'])).then(|| xxh3_64(filter.as_bytes()))
}

/// Describes a subscription in the wording that clients parse to match an error to it.
fn subscription_to(filter: &str, group: Option<&str>) -> String {
    let queue = group.map(|group| format!(" using queue \"{group}\"")).unwrap_or_default();
    format!("Subscription to \"{filter}\"{queue}")
}

// === impl Options ===

impl Default for Options {
    fn default() -> Self {
        Self { verbose: true, echo: true, headers: false, no_responders: false, auth_token: None, pass: None }
    }
}
