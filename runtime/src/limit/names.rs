//! The list of limits, with their names and defaults.

use std::fmt;

/// The highest value of a limit. A higher one is a configuration error.
pub(crate) const VALUE_MAX: usize = 10_000_000;

macro_rules! limits {
    ($($variant:ident, $name:literal, $default:expr, $meaning:literal;)*) => {
        /// A limit that can be set by name. `docs/reference/limits.md` says what happens at each.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Limit {
            $(#[doc = concat!("`", $name, "`: ", $meaning, ".")] $variant,)*
        }

        impl Limit {
            /// All limits.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// The name in `--limit`, in logs and in the metric.
            #[must_use]
            pub const fn name(self) -> &'static str {
                [$($name,)*][self as usize]
            }

            /// The default value, or `usize::MAX` if the host's resources decide it.
            #[must_use]
            pub const fn default_max(self) -> usize {
                [$($default,)*][self as usize]
            }

            /// What the limit counts.
            pub(super) const fn meaning(self) -> &'static str {
                [$($meaning,)*][self as usize]
            }
        }
    };
}

limits! {
    GatewayConnections, "gateway.connections", 32_768,
        "Connections per port of a gateway";
    GatewayWebSockets, "gateway.websockets", 4096,
        "WebSockets of a gateway";
    GatewayRequests, "gateway.requests_per_connection", 256,
        "Requests per HTTP/2 connection or qtalk session of a gateway";
    GatewaySessionCalls, "gateway.session_calls", 1000,
        "Calls per browser session or GraphQL socket";
    GatewayCalls, "gateway.calls", 16_384,
        "Unary calls in a gateway";
    GatewayStreams, "gateway.streams", 8192,
        "Streaming calls in a gateway";
    GatewayBodiesMib, "gateway.bodies_mib", 256,
        "MiB of large requests in a gateway";
    GatewaySessionsMib, "gateway.sessions_mib", 512,
        "MiB in the buffers of a gateway's sessions";
    ForwardConnections, "forward.connections", 65_536,
        "HTTP connections of a forwarder";
    ForwardRequests, "forward.requests_per_connection", 256,
        "Requests per HTTP/2 connection of a forwarder";
    Http2Waiting, "http2.waiting", 32_768,
        "Streams and long polls per HTTP/2 connection";
    TcpConnections, "tcp.connections", 4096,
        "Connections of an exposed or forwarded socket";
    ImportConnections, "import.connections", 16,
        "Connections to an imported server that have no free stream";
    NatsConnections, "nats.connections", 2048,
        "Clients per NATS port, of which one caller gets half";
    NatsCalls, "nats.calls", 8192,
        "Calls per NATS port, of which one caller gets half";
    NatsClientCalls, "nats.calls_per_connection", 256,
        "Calls per NATS client";
    QightConnections, "qight.connections", 4096,
        "Clients per Qight port";
    QightCommands, "qight.commands_per_connection", 4,
        "Commands in progress per Qight client";
    MailboxUploads, "mailbox.uploads", 64,
        "Large messages that an instance receives at once";
    Workers, "host.workers", 1024,
        "Python and Node.js workers of a node";
    WorkerCalls, "host.calls_per_worker", 16_384,
        "Open calls of a worker";
    ChannelCalls, "channel.calls", 32_768,
        "Calls of one client in flight to one instance";
    SessionStreams, "session.streams", 4096,
        "Streaming calls and open HTTP requests from one node";
    SessionChannels, "session.channels", 4608,
        "Channels from one node, which are its streams and one per client";
    SessionQueries, "session.queries", 32,
        "Queries about this node from one node or control client";
    SessionMonitors, "session.monitors", 1024,
        "Services of this node that one node monitors or watches";
    ServiceQueue, "service.queue", 1024,
        "Queued and running calls per service";
    ServiceWaiting, "service.waiting", 16_384,
        "Calls per service that wait in their handlers, such as long polls";
    BlockingHandlers, "service.blocking", 64,
        "Blocking handlers per service that hold a thread";
    OwnTurns, "actor.own_turns", 1_048_576,
        "Pending messages, timers and pipes of a service or an entity";
    EntityQueue, "entity.queue", 1024,
        "Queued calls per entity";
    EntityCalls, "entity.calls", 65_536,
        "Queued and running calls at all entities of a service";
    ActiveEntities, "entity.active", 100_000,
        "Active entities per service";
    ConsoleConnections, "console.connections", 256,
        "Connections to the console";
    ConsoleRequests, "console.requests", 64,
        "Queries of the console";
    MetricsConnections, "metrics.connections", 256,
        "Connections to the port for metrics and probes";
    Descriptors, "descriptors", usize::MAX,
        "Open files for the clients of gateways and HTTP forwarders";
    MemoryMib, "memory_mib", usize::MAX,
        "MiB of the memory budget for external clients";
}

impl Limit {
    /// What an operator can do when the limit is reached.
    pub(crate) fn advice(self) -> String {
        let remark = match self {
            Self::ChannelCalls => " on the node of the called service",
            Self::ImportConnections => ", raise the server's limit of concurrent streams, or add instances",
            Self::SessionStreams => " on both nodes",
            Self::Descriptors => ", up to the process's own limit (`ulimit -n`, LimitNOFILE=)",
            Self::GatewayConnections | Self::GatewayWebSockets | Self::ForwardConnections => {
                ", and `--memory-budget-mib` with it"
            }
            _ => "",
        };
        format!("raise it with `--limit {self}=N`{remark}")
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
