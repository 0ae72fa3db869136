//! The bounds of a gateway that a program can set.

use std::time::Duration;

/// The bounds of a gateway. Change the fields of [`Limits::default`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Limits {
    /// How many connections each port has at a time. Further ones wait. Default: 1024.
    pub connections: usize,
    /// How many WebSockets the port has beside those. Further ones are refused. Default: 4096.
    pub websockets: usize,
    /// How many requests one connection of HTTP/2 has at a time, and how many calls one session of qtalk has.
    /// Further requests wait, and further calls are refused. Default: 256.
    pub requests_per_connection: u32,
    /// How many calls without streams are under way. Further ones are refused. Default: 8192.
    pub calls: usize,
    /// How many calls with streams are under way. Further ones are refused. Default: 8192.
    pub streams: usize,
    /// The size of the arguments of a call, and of one item that a caller sends. Default: 4 MiB.
    pub message_bytes_max: usize,
    /// The size of all bodies that are being read, and of the arguments above 16 KiB of all calls under way.
    /// Further requests are refused. Default: 256 MiB.
    pub bodies_bytes_max: usize,
    /// The size of what the sessions of browsers hold: all of it while they wait after a cut, and otherwise what
    /// each holds above 2 MiB. One caller may take as much as it leaves free. The session that does not fit
    /// ends. Default: 512 MiB.
    pub sessions_bytes_max: usize,
    /// The longest timeout that a caller gets, and the longest time for which an upload may hold up other calls.
    /// Default: 10 min.
    pub call_time: Duration,
    /// How long a new connection may take for its first byte and for TLS. Default: 10 s.
    pub handshake_time: Duration,
    /// How long a body of JSON may take. Default: 30 s.
    pub body_time: Duration,
    /// How long a connection may have no request, take for the head of one, or read nothing of what waits for
    /// it. Also how long an upload that holds up other calls may be silent. Default: 60 s.
    pub idle_time: Duration,
    /// How many calls one operation of GraphQL may make. Default: 32.
    pub graphql_calls: usize,
    /// How deep its fields may nest, but for those of introspection. Default: 12.
    pub graphql_depth: usize,
    /// How many fields, fragments and directives a document has, with its fragments expanded. Default: 1000.
    pub graphql_selections: usize,
    /// The length of a document of GraphQL. Default: 64 KiB.
    pub graphql_document_bytes_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 1024,
            websockets: 4096,
            requests_per_connection: 256,
            calls: 8192,
            streams: 8192,
            message_bytes_max: 4 << 20,
            bodies_bytes_max: 256 << 20,
            sessions_bytes_max: 512 << 20,
            call_time: Duration::from_mins(10),
            handshake_time: Duration::from_secs(10),
            body_time: Duration::from_secs(30),
            idle_time: Duration::from_secs(60),
            graphql_calls: 32,
            graphql_depth: 12,
            graphql_selections: 1000,
            graphql_document_bytes_max: 64 << 10,
        }
    }
}

impl Limits {
    /// Says which bound would let nobody in, or cannot be added to the time.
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
        ];
        let allowed = Duration::from_millis(1)..=Duration::from_hours(24);
        match times.iter().find(|(_, time)| !allowed.contains(time)) {
            Some((name, _)) => Err(format!("the limit `{name}` must be between 1 ms and 1 day")),
            None => Ok(()),
        }
    }
}
