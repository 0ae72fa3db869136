//! The control client, through which the CLI queries a node. It is never a member of the mesh.

/// A function that takes the value out of one kind of [`Answer`], and returns other kinds as its error.
macro_rules! extract {
    ($kind:ident) => { extract!(Answer::$kind(value) => value) };
    ($pattern:pat => $value:expr) => {
        |answer| match answer {
            $pattern => Ok($value),
            other => Err(Box::new(other)),
        }
    };
}

mod diagnostics;
mod inspection;
mod policy;
mod renewal;
mod streams;

use std::{collections::BTreeMap, future::ready, sync::Arc, time::Duration};

use futures_util::FutureExt;
use parking_lot::Mutex;
use prost::Message;
use qmesh_transport::{
    Address, BindError, ChannelWriter, CloseCode, Credentials, DialError, Identity, IdentityError, Session,
};
use serde_json::Value;
use tokio::time::timeout;

pub use diagnostics::EventsAnswer;
pub use streams::StreamTimes;

use crate::{
    call::{CallError, Failure, Metadata, Reason},
    client::{self, DynamicError, ServiceError},
    codec::Json,
    config::{Config, Limits},
    control::{
        describe,
        query::{Answer, Query},
    },
    description::Description,
    node::{
        peers::{
            attempts,
            control_channel::question_bytes_max,
            hello::{self, GreetedSession, HelloError, LocalHello},
        },
        sockets::Sockets,
    },
    policy::VERSION_KEY,
    random::Random,
    report::{
        MethodInfo, NodeInfo, ServiceInfo, SpanInfo, Tap, TapQuery, TraceFilter, TraceInfo, Traffic,
        rates::{Answers, MeshRates, Window},
    },
    supervisor::ActorInfo,
    telemetry::{self, CallShape, CallTrace, MarkedTrace, MethodName, RetentionDecision, Telemetry},
    time::{duration::millis, own_delay::timeout_while_running},
    wire::{
        frame::{Frames, RawFrame, kind},
        framed,
        messages::{CallHead, Control, Request, control::Kind},
        rank::LostDials,
    },
};

/// A connection to one node, for querying the mesh and making calls through that node.
///
/// The node closes the connection when the client's certificate expires, or when its root CA is retired. Only
/// [`connect`](Self::connect) renews the certificate, so a long-lived client has to reconnect.
#[derive(Debug)]
pub struct ControlClient {
    session: Arc<dyn Session>,
    /// The credentials that the node knows this client by.
    credentials: Credentials,
    node: String,
    frames: Frames,
    writer: ChannelWriter,
    last_query_id: u64,
    sockets: Sockets,
    telemetry: Telemetry,
    /// The key for further calls without streams.
    key: Option<String>,
    idempotency_key: Option<String>,
    version: Option<String>,
    /// The source of trace ids.
    random: Random,
    /// The trace id of the latest call.
    trace: Mutex<Option<String>>,
}

/// An error from a control query. The connection can be reused only after [`ControlError::NoAnswer`]. After
/// any other error, open a new connection.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ControlError {
    /// The identity is not valid.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// No socket could be opened.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The node is unreachable, or one side rejected the other.
    #[error(transparent)]
    Dial(#[from] DialError),
    /// The node refused the connection.
    #[error("{0}")]
    Hello(String),
    /// The node is gone, or sent an unexpected response.
    #[error("{0} gave no answer: {1}")]
    NoAnswer(String, String),
}

/// Timeout for a node's response to a control query. When it expires, the command fails. For a call, the
/// call's own timeout is added.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum tapped calls from one node in one response.
const TAP_BATCH_MAX: u32 = 1000;
/// Maximum time that a tap query to all nodes waits for a call. When it expires, the response is empty.
const TAP_WAIT_MAX: Duration = Duration::from_secs(1);
/// Maximum time to wait for the close message to be sent. Without that message, the node detects the
/// disconnect itself.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(5);

impl ControlClient {
    /// Connects to the node at `address`, authenticating as the identity's client `name`. If a `quic` address
    /// does not respond promptly, the same port is also tried over TCP.
    ///
    /// A stored certificate is renewed through the node after half of its lifetime, and up to 30 days after
    /// its expiry. If it expires soon and cannot be renewed, a warning is logged.
    ///
    /// # Errors
    /// [`ControlError`]. No connection is left open.
    pub async fn connect(address: &Address, identity: &Identity, name: &str) -> Result<Self, ControlError> {
        let mut client = Self::dial(address, identity, name).await?;
        client.renew_certificate(identity, name).await;
        Ok(client)
    }

    /// Like [`connect`](Self::connect), but renews only a certificate that has expired.
    ///
    /// # Errors
    /// See [`connect`](Self::connect).
    #[doc(hidden)]
    pub async fn dial(address: &Address, identity: &Identity, name: &str) -> Result<Self, ControlError> {
        Box::pin(renewal::dial(address, identity, name)).await
    }

    async fn dial_with(address: &Address, credentials: Credentials) -> Result<Self, ControlError> {
        let mut sockets = Sockets::default();
        sockets.dial_all_schemes(&credentials, &Config::lan())?;
        let dial = |address: Address| {
            let sockets = &sockets;
            async move { sockets.dial(&address, None).await }.boxed()
        };
        let dialled = attempts::dial_first(attempts::with_tcp_fallback(address), dial, |_, session| {
            ready(Ok(session)).boxed()
        });
        let no_session =
            |error: Option<DialError>| error.unwrap_or_else(|| DialError::Unreachable(address.clone()));
        let session = dialled.await.into_result().map_err(no_session)?;
        // The hello is the first message of a session. A control client has no incarnation and no dial
        // sequence number, so it sends 0 for both.
        let (incarnation, dial, timeout) = (0, 0, REPLY_TIMEOUT);
        // A control client issues no certificates.
        let issues = None;
        let lost = LostDials::default();
        let own = LocalHello {
            credentials: &credentials,
            incarnation,
            dial,
            lost,
            is_node: false,
            issues,
            timeout,
        };
        let introduced = hello::introduce(own, Arc::clone(&session)).await;
        let GreetedSession { name: node, mut frames, writer, .. } =
            introduced.map_err(|error: HelloError| ControlError::Hello(error.to_string()))?;
        frames.set_limit(question_bytes_max(&Limits::default()));
        Ok(Self {
            session,
            credentials,
            node,
            frames,
            writer,
            last_query_id: 0,
            sockets,
            telemetry: Telemetry::none(),
            key: None,
            idempotency_key: None,
            version: None,
            random: Random::default(),
            trace: Mutex::default(),
        })
    }

    /// Sets the telemetry of the calls (default: none).
    pub fn set_telemetry(&mut self, telemetry: Telemetry) {
        self.telemetry = telemetry;
    }

    /// Sets the key for all further calls, like
    /// [`ServiceClient::by_key`](crate::ServiceClient::by_key). `None` clears it.
    pub fn set_key(&mut self, key: Option<String>) {
        self.key = key;
    }

    /// Sets the [idempotency key](crate::Call::idempotency_key) for all further calls without streams. `None`
    /// clears it.
    pub fn set_idempotency_key(&mut self, key: Option<String>) {
        self.idempotency_key = key;
    }

    /// Sets the [version](VERSION_KEY) for all further calls without streams. The policy has to list this
    /// client among the service's testers. `None` clears it.
    pub fn set_version(&mut self, version: Option<String>) {
        self.version = version;
    }

    /// Returns the name of the connected node.
    #[must_use]
    pub fn node(&self) -> &str {
        &self.node
    }

    /// Lists the nodes of the mesh, sorted by name.
    ///
    /// # Errors
    /// [`ControlError::NoAnswer`].
    pub async fn nodes(&mut self) -> Result<Vec<NodeInfo>, ControlError> {
        let answer = self.ask(&Query::Nodes, REPLY_TIMEOUT).await?;
        extract!(Nodes)(answer).map_err(|other| self.unexpected(&other))
    }

    /// Lists the services of the mesh, sorted by name.
    ///
    /// # Errors
    /// [`ControlError::NoAnswer`].
    pub async fn services(&mut self) -> Result<Vec<ServiceInfo>, ControlError> {
        let answer = self.ask(&Query::Services, REPLY_TIMEOUT).await?;
        extract!(Services)(answer).map_err(|other| self.unexpected(&other))
    }

    /// Returns the node's supervision tree, sorted by path.
    ///
    /// # Errors
    /// [`ControlError::NoAnswer`].
    pub async fn tree(&mut self) -> Result<Vec<ActorInfo>, ControlError> {
        let answer = self.ask(&Query::Tree, REPLY_TIMEOUT).await?;
        extract!(Tree)(answer).map_err(|other| self.unexpected(&other))
    }

    /// Returns the supervision tree of another node, given by name or id. The connected node forwards the
    /// query.
    ///
    /// # Errors
    /// The outer error if the connected node did not respond. The inner error if the other node did not
    /// respond or does not exist.
    pub async fn tree_of(&mut self, node: &str) -> Result<Result<Vec<ActorInfo>, Failure>, ControlError> {
        let query = Query::Of { node: node.to_owned(), query: Box::new(Query::Tree) };
        let answer = self.ask(&query, REPLY_TIMEOUT).await?;
        self.extract(answer, extract!(Tree))
    }

    /// Returns each node's supervision tree or failure, by node name.
    ///
    /// # Errors
    /// [`ControlError::NoAnswer`].
    pub async fn trees(&mut self) -> Result<BTreeMap<String, Result<Vec<ActorInfo>, Failure>>, ControlError> {
        self.everywhere(Query::Tree, REPLY_TIMEOUT, extract!(Tree)).await
    }

    /// Returns each node's retained calls that match the filter, newest first. The map has a result or a
    /// failure for each node name.
    ///
    /// # Errors
    /// [`ControlError::NoAnswer`].
    pub async fn traces(
        &mut self,
        filter: &TraceFilter,
    ) -> Result<BTreeMap<String, Result<Vec<TraceInfo>, Failure>>, ControlError> {
        self.everywhere(Query::Traces(filter.clone()), REPLY_TIMEOUT, extract!(Traces)).await
    }

    /// Returns each node's retained spans of a trace. The id may be a prefix of the 32 hexadecimal digits,
    /// which selects all matching traces. The map has a result or a failure for each node name.
    ///
    /// # Errors
    /// [`ControlError::NoAnswer`].
    pub async fn trace(
        &mut self,
        id: &str,
    ) -> Result<BTreeMap<String, Result<Vec<SpanInfo>, Failure>>, ControlError> {
        self.everywhere(Query::Trace { trace: id.to_owned() }, REPLY_TIMEOUT, extract!(Spans)).await
    }

    /// Returns the node's traffic. The node starts measuring at the first query, and stops ten seconds after
    /// the last.
    ///
    /// # Errors
    /// [`ControlError::NoAnswer`].
    pub async fn traffic(&mut self) -> Result<Traffic, ControlError> {
        let answer = self.ask(&Query::Traffic, REPLY_TIMEOUT).await?;
        extract!(Traffic)(answer).map_err(|other| self.unexpected(&other))
    }

    /// Returns each node's traffic or failure, by node name. Nodes measure as described for
    /// [`traffic`](Self::traffic).
    ///
    /// # Errors
    /// [`ControlError::NoAnswer`].
    pub async fn traffic_everywhere(
        &mut self,
    ) -> Result<BTreeMap<String, Result<Traffic, Failure>>, ControlError> {
        self.everywhere(Query::Traffic, REPLY_TIMEOUT, extract!(Traffic)).await
    }

    /// Returns the call rates of the mesh. Queries all nodes for their traffic, and adds the responses to the
    /// window.
    ///
    /// ```no_run
    /// # async fn watch(mut client: qmesh::diagnostics::ControlClient) -> Result<(), qmesh::diagnostics::ControlError> {
    /// let mut window = qmesh::diagnostics::rates::Window::new();
    /// loop {
    ///     for service in client.rates(&mut window).await?.services {
    ///         println!("{}: {:.0} calls per second", service.service, service.called.rate);
    ///     }
    ///     tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ControlError::NoAnswer`]. The window is unchanged.
    pub async fn rates(&mut self, window: &mut Window) -> Result<MeshRates, ControlError> {
        let traffic = self.traffic_everywhere().await?;
        let nodes = self.nodes().await?;
        // `asked` names the node through which the mesh was queried.
        Ok(window.add(Answers { asked: self.node.clone(), nodes, traffic }))
    }

    /// Returns the trace id of the latest call, as 32 hexadecimal digits. Every node that the call reaches
    /// retains the trace for a while, unless retention is disabled.
    #[must_use]
    pub fn last_trace(&self) -> Option<String> {
        self.trace.lock().clone()
    }

    /// Lists the methods of a service, as reported by one of its endpoints. Waits a limited time for an
    /// endpoint.
    ///
    /// # Errors
    /// The outer error if the node did not respond. The inner error if it found no endpoint.
    pub async fn methods(
        &mut self,
        service: &str,
        reply_timeout: Duration,
    ) -> Result<Result<Vec<MethodInfo>, Failure>, ControlError> {
        let query = Query::Methods { service: service.to_owned(), timeout_ms: millis(reply_timeout) };
        match self.ask(&query, reply_timeout.saturating_add(REPLY_TIMEOUT)).await? {
            Answer::Methods(methods) => Ok(Ok(methods)),
            Answer::Failed(failure) => Ok(Err(failure)),
            other => Err(self.unexpected(&other)),
        }
    }

    /// Like [`NodeRef::describe`](crate::NodeRef::describe), through the connected node. Waits up to
    /// `reply_timeout` for an endpoint.
    ///
    /// # Errors
    /// The outer error if the node did not respond. The inner error if it could not get a description.
    pub async fn describe(
        &mut self,
        service: &str,
        reply_timeout: Duration,
    ) -> Result<Result<Description, Failure>, ControlError> {
        let query = Query::Describe { service: service.to_owned(), timeout_ms: millis(reply_timeout) };
        let answer = self.ask(&query, reply_timeout.saturating_add(2 * REPLY_TIMEOUT)).await?;
        Ok(describe::extract(answer).map_err(|failure| failure.of(service, "")))
    }

    /// Calls a method of any service through the connected node. The arguments are a JSON object keyed by
    /// parameter name.
    ///
    /// ```no_run
    /// # async fn say(mut client: qmesh::diagnostics::ControlClient, text: &str) -> Result<(), Box<dyn std::error::Error>> {
    /// let arguments = serde_json::from_str(text)?;
    /// let answer = client.call("chat.Chat", "say", arguments, std::time::Duration::from_secs(5)).await??;
    /// println!("{answer}");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The outer error if the node did not respond, in which case the outcome is unknown. The inner error if
    /// the call failed or the service returned its own error.
    pub async fn call(
        &mut self,
        service: &str,
        method: &str,
        arguments: Value,
        reply_timeout: Duration,
    ) -> Result<Result<Value, DynamicError>, ControlError> {
        let arguments = match Json::of_arguments(&arguments) {
            Ok(arguments) => arguments,
            Err(failure) => return Ok(Err(failure.of(service, method).into())),
        };
        Ok(client::read_answer(self.call_text(service, method, arguments, reply_timeout).await?))
    }

    /// Like [`call`](Self::call), but with JSON strings, so that numbers lose no precision.
    ///
    /// # Errors
    /// See [`call`](Self::call).
    pub async fn call_text(
        &mut self,
        service: &str,
        method: &str,
        arguments: Json,
        reply_timeout: Duration,
    ) -> Result<Result<Json, DynamicError<Json>>, ControlError> {
        let CallTrace { trace, recorded } = self.begin(MethodName { service, method });
        let mut head = CallHead { key: self.key.clone(), ..CallHead::default() };
        head.metadata
            .extend(self.idempotency_key.clone().map(|key| (Metadata::IDEMPOTENCY_KEY.to_owned(), key)));
        head.metadata.extend(self.version.clone().map(|version| (VERSION_KEY.to_owned(), version)));
        trace.put(&mut head, Limits::default().metadata_bytes_max as u64);
        let query = Query::Call {
            service: service.to_owned(),
            method: method.to_owned(),
            arguments,
            timeout_ms: millis(reply_timeout),
            head: head.encode_to_vec(),
            poll: None,
            key: None,
        };
        let answer = match self.ask(&query, reply_timeout.saturating_add(REPLY_TIMEOUT)).await? {
            Answer::Value(value) => Ok(Ok(value)),
            Answer::ServiceError(error) => Ok(Err(ServiceError(error))),
            Answer::Failed(failure) => Err(failure),
            Answer::Unknown(why) => Err(Failure::not_executed(Reason::Protocol, why)),
            other => return Err(self.unexpected(&other)),
        };
        if let Some(recorded) = recorded {
            recorded.end(&answer);
        }
        Ok(answer.map_err(CallError::Failed).and_then(|answer| answer.map_err(CallError::Service)))
    }

    /// Returns the calls to `service` that each node has made. The map has a result or a failure for the name
    /// of each calling node. An empty service name selects all services.
    ///
    /// `after_of` maps each node name to the `next` value from that node's last response, and the node
    /// returns up to 1000 later calls. A node without an entry returns all calls that it still has. A node
    /// that has no such call yet waits up to `reply_timeout`, but at most one second.
    ///
    /// # Errors
    /// [`ControlError::NoAnswer`].
    pub async fn tap_everywhere(
        &mut self,
        service: &str,
        after_of: BTreeMap<String, u64>,
        payload: bool,
        reply_timeout: Duration,
    ) -> Result<BTreeMap<String, Result<Tap, Failure>>, ControlError> {
        let tap_query = TapQuery { service: service.to_owned(), after_of, payload, ..TapQuery::default() };
        self.tap_all_nodes(tap_query, reply_timeout).await
    }

    /// Like [`tap_everywhere`](Self::tap_everywhere), for the calls that did not return a value. Successful
    /// calls do not count towards the tap's limit per second.
    ///
    /// # Errors
    /// [`ControlError::NoAnswer`].
    pub async fn tap_failures_everywhere(
        &mut self,
        service: &str,
        after_of: BTreeMap<String, u64>,
        payload: bool,
        reply_timeout: Duration,
    ) -> Result<BTreeMap<String, Result<Tap, Failure>>, ControlError> {
        let service = service.to_owned();
        let tap_query = TapQuery { service, after_of, payload, only_failed: true, ..TapQuery::default() };
        self.tap_all_nodes(tap_query, reply_timeout).await
    }

    async fn tap_all_nodes(
        &mut self,
        tap_query: TapQuery,
        reply_timeout: Duration,
    ) -> Result<BTreeMap<String, Result<Tap, Failure>>, ControlError> {
        let wait_ms = millis(reply_timeout.min(TAP_WAIT_MAX));
        let tap_query = TapQuery { max: TAP_BATCH_MAX, wait_ms, ..tap_query };
        self.everywhere(Query::Tap(tap_query), reply_timeout.saturating_add(REPLY_TIMEOUT), extract!(Tapped))
            .await
    }

    /// Starts the trace of a new call.
    fn begin(&self, target: MethodName<'_>) -> CallTrace {
        let CallTrace { trace, recorded } =
            telemetry::begin(&self.telemetry, target, CallShape::Call, None, RetentionDecision::No);
        let MarkedTrace { trace, id } = trace.into_retained(&self.random);
        *self.trace.lock() = Some(id);
        CallTrace { trace, recorded }
    }

    /// Closes the connection and waits until the close message is sent. If the client is dropped instead, the
    /// message is sent only if the async runtime keeps running; otherwise the node detects the disconnect by
    /// its idle timeout.
    ///
    /// # Cancel safety
    /// Cancelling has the same effect as dropping the client.
    pub async fn close(self) {
        let sockets = self.sockets.clone();
        drop(self);
        // Wait for the sockets to become idle, because a close message is not acknowledged. A socket becomes
        // idle once no late packet can arrive.
        let _timed_out = timeout(CLOSE_TIMEOUT, sockets.wait_idle()).await;
    }

    /// Queries all nodes, and returns each result or failure by node name.
    async fn everywhere<T>(
        &mut self,
        query: Query,
        reply_timeout: Duration,
        extractor: fn(Answer) -> Result<T, Box<Answer>>,
    ) -> Result<BTreeMap<String, Result<T, Failure>>, ControlError> {
        match self.ask(&Query::Everywhere { query: Box::new(query) }, reply_timeout).await? {
            Answer::Everywhere(answers) => answers
                .into_iter()
                .map(|(node, answer)| Ok((node, self.extract(answer.decode(), extractor)?)))
                .collect(),
            other => Err(self.unexpected(&other)),
        }
    }

    /// Converts another node's response to a result or a failure.
    fn extract<T>(
        &self,
        answer: Answer,
        extractor: fn(Answer) -> Result<T, Box<Answer>>,
    ) -> Result<Result<T, Failure>, ControlError> {
        let other = match extractor(answer) {
            Ok(value) => return Ok(Ok(value)),
            Err(other) => *other,
        };
        match other {
            Answer::Failed(failure) => Ok(Err(failure)),
            Answer::Unknown(why) => Ok(Err(Failure::unknown(Reason::Protocol, why))),
            other => Err(self.unexpected(&other)),
        }
    }

    async fn ask(&mut self, query: &Query, reply_timeout: Duration) -> Result<Answer, ControlError> {
        let mut waited = timeout_while_running(reply_timeout, self.exchange(query)).await;
        let answer = waited.output.take().unwrap_or_else(|| Err("no answer in time".to_owned()));
        answer.map_err(|why| ControlError::NoAnswer(self.node.clone(), waited.explain(&why)))
    }

    async fn exchange(&mut self, query: &Query) -> Result<Answer, String> {
        self.last_query_id += 1;
        let id = self.last_query_id;
        let query = serde_json::to_vec(query).map_err(|error| error.to_string())?;
        self.send(Kind::Request(Request { id, query: query.into() })).await?;
        loop {
            let Some(RawFrame { kind: kind::CONTROL, payload }) =
                self.frames.first().await.map_err(|error| error.to_string())?
            else {
                return Err("the control channel ended".to_owned());
            };
            let message = Control::decode(payload).map_err(|error| error.to_string())?;
            match message.kind {
                Some(Kind::Response(response)) if response.id == id => {
                    return Answer::from_json(&response.answer).map_err(|error| error.to_string());
                }
                _ => {}
            }
        }
    }

    async fn send(&mut self, message: Kind) -> Result<(), String> {
        let frame = framed::encode(kind::CONTROL, &Control { kind: Some(message) });
        self.writer.write_all(frame).await.map_err(|error| error.to_string())
    }

    fn unexpected(&self, answer: &Answer) -> ControlError {
        let why = match answer {
            Answer::Unknown(why) => why.clone(),
            _ => "it sent an unexpected response".to_owned(),
        };
        ControlError::NoAnswer(self.node.clone(), why)
    }
}

// === impl ControlClient ===

impl Drop for ControlClient {
    fn drop(&mut self) {
        self.session.close(CloseCode::SHUTDOWN, "the control client has finished");
    }
}
