//! A gateway's configurable limits.

use std::time::Duration;

use qmesh::{NodeRef, limit::Limit};

/// The connections that a port admits by default, however small the memory budget is.
pub(crate) const CONNECTIONS_MIN: usize = 1024;
/// The default of `idle_time`.
const IDLE_TIME: Duration = Duration::from_secs(60);
/// The default time that an HTTP connection stays open between requests. Google's load balancers reuse a
/// connection for 600 s, and fail a request if the backend closes it first.
const KEEP_ALIVE_TIME: Duration = Duration::from_secs(620);

/// Resource limits of a gateway. Start from [`Limits::default`] and change its fields.
///
/// Everything that the gateway buffers also counts against its node's
/// [memory budget](qmesh::Limits::memory_budget_bytes). The node's [named limits](qmesh::limit) override these.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Limits {
    /// Maximum concurrent connections per port. Idle ones then close in favour of new ones, which otherwise
    /// [wait briefly](qmesh::limit::Slots) and are rejected. Default: 32,768, or what fits into a third of the memory
    /// budget, but at least 1024.
    pub connections: usize,
    /// Maximum WebSockets, in addition to `connections`. Further upgrades are rejected. Default: 4096.
    pub websockets: usize,
    /// Maximum concurrent requests per HTTP/2 connection, and calls per qtalk session. Further requests wait
    /// while others finish, and further calls are rejected. Default: 256, apart from streams and long polls in HTTP/2.
    /// Any other value counts those too.
    pub requests_per_connection: u32,
    /// Maximum unary calls in flight. Further calls are rejected, except for another eighth from methods that
    /// have few calls in flight. Default: 16,384.
    pub calls: usize,
    /// Maximum streaming calls in flight. Further calls are rejected. Default: 8192.
    pub streams: usize,
    /// Maximum size of a call's arguments, and of one item that a caller sends. Default: 4 MiB.
    pub message_bytes_max: usize,
    /// Maximum total size of the bodies, upload items and in-flight arguments above 16 KiB. Further requests are
    /// rejected. Default: 256 MiB.
    pub bodies_bytes_max: usize,
    /// Maximum total bytes that browser sessions buffer. All bytes of a disconnected session count, but only
    /// the bytes above 2 MiB of a connected session. One caller may use at most half of the capacity that
    /// other callers leave free. A session that exceeds the limit is closed. Default: 512 MiB.
    pub sessions_bytes_max: usize,
    /// Maximum call timeout, and maximum time that an upload may block other calls. Default: 10 min.
    pub call_time: Duration,
    /// Timeout for a new connection's first byte and TLS handshake. Default: 10 s.
    pub handshake_time: Duration,
    /// Timeout for reading a request body, or an upload item once it has started. Default: 30 s.
    pub body_time: Duration,
    /// Timeout for a connection that has not sent its first request, or has stopped reading. Also the idle
    /// timeout of an upload that blocks other calls. Default: 60 s.
    pub idle_time: Duration,
    /// How long an HTTP connection stays open between requests. It must exceed the idle timeout of a load
    /// balancer in front. While nine tenths of `connections` are in use, `idle_time` applies if it is
    /// shorter. Default: `None`, which means 620 s, or `idle_time` if that was changed.
    pub keep_alive_time: Option<Duration>,
    /// Maximum calls per GraphQL operation. Default: 32.
    pub graphql_calls: usize,
    /// Maximum nesting depth of GraphQL fields, excluding introspection. Default: 12.
    pub graphql_depth: usize,
    /// Maximum fields, fragments and directives in a document, after expanding fragments. Default: 1000.
    pub graphql_selections: usize,
    /// Maximum size of a GraphQL document. Default: 64 KiB.
    pub graphql_document_bytes_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: Limit::GatewayConnections.default_max(),
            websockets: Limit::GatewayWebSockets.default_max(),
            requests_per_connection: 256,
            calls: Limit::GatewayCalls.default_max(),
            streams: Limit::GatewayStreams.default_max(),
            message_bytes_max: 4 << 20,
            bodies_bytes_max: Limit::GatewayBodiesMib.default_max() << 20,
            sessions_bytes_max: Limit::GatewaySessionsMib.default_max() << 20,
            call_time: Duration::from_mins(10),
            handshake_time: Duration::from_secs(10),
            body_time: Duration::from_secs(30),
            idle_time: IDLE_TIME,
            keep_alive_time: None,
            graphql_calls: 32,
            graphql_depth: 12,
            graphql_selections: 1000,
            graphql_document_bytes_max: 64 << 10,
        }
    }
}

impl Limits {
    /// Applies the node's settings of the named limits.
    pub(crate) fn override_by(&mut self, node: &NodeRef) {
        for (limit, field, unit) in [
            (Limit::GatewayConnections, &mut self.connections, 1),
            (Limit::GatewayWebSockets, &mut self.websockets, 1),
            (Limit::GatewayCalls, &mut self.calls, 1),
            (Limit::GatewayStreams, &mut self.streams, 1),
            (Limit::GatewayBodiesMib, &mut self.bodies_bytes_max, 1 << 20),
            (Limit::GatewaySessionsMib, &mut self.sessions_bytes_max, 1 << 20),
        ] {
            if let Some(max) = node.limiter(limit).setting() {
                *field = max.saturating_mul(unit);
            }
        }
        if let Some(max) = node.limiter(Limit::GatewayRequests).setting() {
            self.requests_per_connection = u32::try_from(max).unwrap_or(u32::MAX);
        }
    }

    /// `connections`, if it is not the default.
    pub(crate) fn chosen_connections(&self) -> Option<usize> {
        (self.connections != Limit::GatewayConnections.default_max()).then_some(self.connections)
    }

    /// The effective `keep_alive_time`.
    pub(crate) fn keep_alive(&self) -> Duration {
        self.keep_alive_time.unwrap_or(if self.idle_time == IDLE_TIME {
            KEEP_ALIVE_TIME
        } else {
            self.idle_time
        })
    }

    /// Rejects limits that would admit no caller or overflow a deadline.
    pub(crate) fn validate(&self) -> Result<(), String> {
        let counts = [
            ("connections", self.connections),
            ("requests_per_connection", self.requests_per_connection as usize),
            ("calls", self.calls),
            ("graphql_calls", self.graphql_calls),
            ("graphql_depth", self.graphql_depth),
            ("graphql_selections", self.graphql_selections),
            ("graphql_document_bytes_max", self.graphql_document_bytes_max),
            ("message_bytes_max", self.message_bytes_max),
            ("bodies_bytes_max", self.bodies_bytes_max),
        ];
        if let Some((name, _)) = counts.iter().find(|(_, count)| *count == 0) {
            return Err(format!("the limit `{name}` must be at least 1"));
        }
        let times = [
            ("call_time", self.call_time),
            ("handshake_time", self.handshake_time),
            ("body_time", self.body_time),
            ("idle_time", self.idle_time),
            ("keep_alive_time", self.keep_alive()),
        ];
        let allowed = Duration::from_millis(1)..=Duration::from_hours(24);
        match times.iter().find(|(_, time)| !allowed.contains(time)) {
            Some((name, _)) => Err(format!("the limit `{name}` must be between 1 ms and 1 day")),
            None => Ok(()),
        }
    }
}
