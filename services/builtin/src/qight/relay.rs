//! Handles the commands of Qight clients, one command per stream.

use std::{
    io,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use futures_util::{FutureExt as _, StreamExt as _, future::join_all, stream::FuturesUnordered};
use parking_lot::Mutex;
use qmesh::{
    Caller, NodeRef,
    limit::{Limit, Limiter},
    outside::{QuicArrival, QuicStream, QuicVisitor},
    server::Decision,
};
use qmesh_ingress::{
    Disclosure,
    budget::{Account, Budget, Buffer},
};
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep_until, timeout};

use crate::{
    mailbox::{Acting, Delivery, MailboxError, Mailboxes, PAYLOAD_BYTES_MAX, Receive, SERVICE},
    outside::{Following, Named},
    pattern::any_matches,
    qight::{
        QightListener,
        envelope::{Command, Envelope, mailbox_of},
    },
};

/// Timeout for the handshake and for authentication. After it, the client is disconnected.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
/// How often a client's credentials are rechecked.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Timeout for a command, including its reply. After it, the stream is closed.
const COMMAND_MAX: Duration = Duration::from_secs(60);
/// Time without a free place after which a limit on commands that the operator has set refuses them.
const COMMAND_PATIENCE: Duration = Duration::from_secs(1);
/// Maximum size of a command before authentication, which is enough for a token. Larger commands are
/// rejected.
const UNAUTHENTICATED_BYTES_MAX: usize = 16 << 10;
/// Maximum messages that one `FETCH` returns. The rest need another `FETCH`.
const FETCHED_MAX: u32 = 1000;
/// Memory reserved for each client: its task and its connection.
pub(super) const CLIENT_BYTES: usize = 64 << 10;
/// A longer reply stays charged until the client has acknowledged it.
const UNCHARGED_REPLY_BYTES_MAX: usize = 256;
/// The unread commands that a client's connection may hold while they wait for their turn or for a missing
/// packet: its receive window.
const WAITING_COMMANDS_BYTES: usize = 2 << 20;

/// The state shared by a port's connections.
pub(super) struct Relay {
    settings: QightListener,
    node: NodeRef,
    mailboxes: Mailboxes,
    budget: Budget,
}

/// A connection, and the caller that the token of its `HELLO` authenticates.
struct Client {
    /// The QUIC connection of the external client, after its handshake.
    connection: QuicVisitor,
    bearer: Mutex<Option<Named>>,
    /// The account of the client's address.
    address_account: Account,
}

impl Relay {
    pub(super) fn new(settings: QightListener, node: NodeRef) -> Self {
        Self { settings, mailboxes: Mailboxes::new(node.clone()), budget: Budget::of(&node), node }
    }

    pub(super) fn follow_callers(&self) -> Following {
        self.settings.callers.follow(&self.node)
    }

    /// Serves a connection until it closes, and then finishes its pending commands.
    pub(super) async fn serve(self: Arc<Self>, incoming: QuicArrival) {
        let address_account = self.budget.address(incoming.remote_address().ip()).lasting();
        let Ok(_reservation) = address_account.reserve(CLIENT_BYTES) else { return };
        let connection = match timeout(HANDSHAKE_MAX, incoming.handshake(self.node.credentials())).await {
            Ok(Ok(connection)) => connection,
            failed => return tracing::debug!(target: "qmesh::qight", ?failed, "a handshake has failed"),
        };
        let (client, mut commands) =
            (Client { connection, bearer: Mutex::default(), address_account }, FuturesUnordered::new());
        let mut checks = interval_at(Instant::now() + HANDSHAKE_MAX, CHECK_EVERY);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let limiter = self.node.limiter(Limit::QightCommands);
        let mut last_started_at = Instant::now();
        loop {
            let is_full = commands.len() == limiter.max();
            // The default only bounds memory: a batch on a slow link has to wait.
            let takes_streams = !is_full || limiter.setting().is_some();
            let refuses_at = last_started_at + COMMAND_PATIENCE;
            let next_stream = async {
                if is_full {
                    sleep_until(refuses_at).await;
                }
                client.connection.accept().await
            };
            let next_finished = async {
                let waiting_bytes = if is_full { WAITING_COMMANDS_BYTES } else { 0 };
                client.address_account.while_blocked(waiting_bytes, commands.next()).await.transpose()
            };
            tokio::select! {
                biased;
                Some(finished) = next_finished => match finished {
                    Ok(Ok(Err(error))) => tracing::debug!(target: "qmesh::qight", %error, "a command has failed"),
                    Ok(_) => {}
                    Err(why) => return tracing::debug!(target: "qmesh::qight", %why, "a client is disconnected"),
                },
                _ = checks.tick() => {
                    if self.caller(&client).is_err() {
                        return;
                    }
                    if is_full {
                        limiter.report();
                    }
                }
                stream = next_stream, if takes_streams => match stream {
                    Some(stream) if is_full => refuse(stream, &limiter),
                    Some(stream) => {
                        last_started_at = Instant::now();
                        commands.push(timeout(COMMAND_MAX, Box::pin(self.handle_command(&client, stream))));
                    }
                    None => break,
                },
            }
        }
        // Finish the pending commands: a client may close as soon as it has its messages, before they are
        // acknowledged here.
        commands.count().await;
    }

    /// Authenticates the client, and checks that its credentials are still valid.
    fn caller(&self, client: &Client) -> Result<Caller, String> {
        let certificate = client.connection.peer();
        let bearer = client.bearer.lock().clone().filter(|_| certificate.is_none());
        let authenticated = bearer.map_or_else(|| self.settings.callers.name(certificate, None), Ok);
        let authenticated = authenticated.map_err(|why| why.to_string())?;
        authenticated.validity().check(&self.node, &authenticated.caller).map_err(|why| why.to_string())?;
        Ok(authenticated.caller)
    }

    /// Returns a mailbox client that acts for this Qight client, if the node's rules let it call this method.
    fn mailboxes(&self, client: &Client, method: &str, may_receive: bool) -> Result<Mailboxes, String> {
        let caller = self.caller(client)?;
        if self.node.decide(&caller, SERVICE, method) == Decision::Deny {
            self.node.report_refusal(&caller, SERVICE, method);
            return Err(format!("{caller} may not call {SERVICE}/{method}"));
        }
        self.node.count_call(&caller, SERVICE, method).map_err(|why| why.detail().to_owned())?;
        Ok(self.mailboxes.acting(Acting { caller: caller.to_string(), may_receive }))
    }

    async fn handle_command(&self, client: &Client, mut stream: QuicStream) -> io::Result<()> {
        let (account, limit) = match self.caller(client) {
            Ok(caller) => (self.budget.caller(&caller), UNAUTHENTICATED_BYTES_MAX + PAYLOAD_BYTES_MAX),
            Err(_) => (client.address_account.clone(), UNAUTHENTICATED_BYTES_MAX),
        };
        let bytes = read_command(&mut stream, &account, limit).await;
        let reply = match bytes.as_deref().map(Command::parse) {
            Err(why) => format!("ERROR: {why}\n"),
            Ok(None) => String::new(),
            Ok(Some(Command::Unknown)) => "ERROR: Unknown command\n".to_owned(),
            Ok(Some(Command::Hello(id))) => {
                // Keep the id only if it is a valid token. Any other id is just a name that the client has
                // chosen.
                let callers = &self.settings.callers;
                if callers.asks_for_proof()
                    && let Ok(bearer) = callers.authenticate(None, Some(id)).await
                {
                    *client.bearer.lock() = Some(bearer);
                }
                format!("Welcome, {id:?}")
            }
            Ok(Some(Command::Send(envelope))) => self
                .send(client, &envelope, &account)
                .await
                .map_or_else(|why| format!("ERROR: {why}\n"), |()| "OK\n".to_owned()),
            // The reply cannot carry an error, so on failure the stream closes without its end marker.
            Ok(Some(Command::Fetch(recipient))) => {
                return deliver(
                    self.fetch(client, &mailbox_of(recipient)).await.map_err(io::Error::other)?,
                    stream,
                    &account,
                )
                .await;
            }
        };
        if reply.len() <= UNCHARGED_REPLY_BYTES_MAX {
            return stream.write(reply.as_bytes()).await;
        }
        // The connection keeps a copy until the client has acknowledged it.
        let _reservation = account.reserve(2 * reply.len()).map_err(io::Error::other)?;
        stream.write(reply.as_bytes()).await?;
        stream.finish().await.then_some(()).ok_or_else(|| io::Error::other("the reply was not confirmed"))
    }

    async fn send(&self, client: &Client, envelope: &Envelope<'_>, account: &Account) -> Result<(), String> {
        let mailboxes = self.mailboxes(client, "send", false)?;
        if !envelope.has_valid_signature() {
            return Err("Invalid signature".to_owned());
        }
        // The message is copied, and then encoded for the call.
        let _copies = account.reserve(2 * envelope.payload.len()).map_err(|why| why.to_string())?;
        let now = self.node.now().duration_since(UNIX_EPOCH).unwrap_or_default();
        mailboxes.send(envelope.to_message(now.as_secs())).await.map(drop).map_err(|error| {
            let disclosure = Disclosure::of(&self.node);
            match error {
                MailboxError::Failed(failure) => disclosure.failure(failure).to_string(),
                own => {
                    disclosure.marked_message(own.marked_cause_of_send(&self.node), None, &own.to_string())
                }
            }
        })
    }

    async fn fetch(&self, client: &Client, mailbox: &str) -> Result<Vec<Delivery>, String> {
        if !any_matches(&self.settings.readable, mailbox) {
            return Err(format!("the listener may not read {mailbox:?}"));
        }
        let mailboxes = self.mailboxes(client, "fetch", true)?;
        mailboxes
            .fetch(Receive::of(mailbox).prefetch(FETCHED_MAX), Duration::ZERO)
            .await
            .map_err(|why| why.to_string())
    }
}

/// Refuses a command without reading it.
fn refuse(mut stream: QuicStream, limiter: &Limiter) {
    let reply = format!("ERROR: {}\n", limiter.refuse().detail());
    // A client that does not read gets only the end of the stream.
    let _unread = stream.write(reply.as_bytes()).now_or_never();
}

/// Reads a command of at most `limit` bytes. The error is the message for the client.
async fn read_command(stream: &mut QuicStream, account: &Account, limit: usize) -> Result<Buffer, String> {
    const UNREADABLE: &str = "the command is too large or truncated";
    let mut command = Buffer::new(account.clone());
    let account = account.clone().lasting();
    loop {
        // QUIC buffers the data that follows a lost packet.
        let read = account.while_blocked(WAITING_COMMANDS_BYTES, stream.read()).await;
        let Some(chunk) = read.map_err(|why| why.to_string())?.or(Err(UNREADABLE))? else {
            return Ok(command);
        };
        if command.len() + chunk.len() > limit {
            return Err(UNREADABLE.to_owned());
        }
        command.extend(&chunk, limit).map_err(|why| why.to_string())?;
    }
}

/// Sends the messages, and acknowledges them once QUIC has confirmed the whole reply. If the reply is not
/// confirmed, the deliveries are dropped, which releases the messages.
async fn deliver(deliveries: Vec<Delivery>, mut stream: QuicStream, account: &Account) -> io::Result<()> {
    // Each payload is also copied into its envelope, and into the connection's send buffer.
    let payload_bytes: usize = deliveries.iter().map(|delivery| Envelope::of(delivery).payload.len()).sum();
    let _reservation = account.reserve(3 * payload_bytes).map_err(io::Error::other)?;
    for delivery in &deliveries {
        let mut bytes = Vec::new();
        Envelope::of(delivery).put(&mut bytes);
        stream.write(&bytes).await?;
    }
    stream.write(&[0; 4]).await?;
    if !stream.finish().await {
        return Err(io::Error::other("the client has not confirmed its messages"));
    }
    join_all(deliveries.into_iter().map(Delivery::ack))
        .await
        .into_iter()
        .collect::<Result<(), _>>()
        .map_err(io::Error::other)
}
