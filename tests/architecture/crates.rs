//! The layers of the three largest crates, with the permitted exceptions.

/// The intended structure of one crate. Modules are named by their file below `src`, without `.rs`.
pub(crate) struct Crate {
    pub(crate) name: &'static str,
    /// The layers, from the lowest to the highest. A layer includes its submodules, except submodules that
    /// are listed as layers of their own.
    pub(crate) layers: &'static [&'static str],
    /// Permitted upward imports: the lower layer, the higher layer that it imports, and the reason.
    pub(crate) exceptions: &'static [(&'static str, &'static str, &'static str)],
}

pub(crate) static CRATES: [Crate; 3] = [TRANSPORT, RUNTIME, GATEWAY];

const TRANSPORT: Crate = Crate {
    name: "qmesh-transport",
    layers: &[
        // Shared utilities.
        "backoff",
        "files",
        "panic",
        // Identities and addresses.
        "crypto",
        "node_id",
        "identity/name",
        "address",
        "bind",
        "identity",
        "join",
        // The interface of a transport.
        "session",
        "channel",
        "dialer",
        "announced",
        "hosts",
        "listener",
        "handshake",
        // The transports and their parts.
        "scheduler",
        "mux",
        "memory",
        "tls",
        "sniff",
        "websocket",
        "outside",
        "quic",
        "stream",
        "stdio",
        "process_exit",
        // Joining a mesh dials over those transports.
        "identity/join",
        "lib",
    ],
    exceptions: &[
        ("identity", "join", "credentials create and verify a `CertificateRequest`"),
        ("session", "channel", "a session opens channels, and a channel's errors include the session's"),
        ("sniff", "websocket", "the dispatcher upgrades the WebSocket connections that it detects"),
        ("sniff", "stream", "`Ends` describes the two ends of any byte stream"),
        ("websocket", "stream", "`Ends` describes the two ends of any byte stream"),
        ("outside", "stream", "Unix ports for external clients bind their socket as nodes do"),
    ],
};

const RUNTIME: Crate = Crate {
    name: "qmesh",
    layers: &[
        // The types that contracts use, with or without a node.
        "contract",
        // Settings and shared utilities.
        "debug",
        "opaque",
        "random",
        "time",
        "limit",
        "config",
        "task",
        "call",
        "codec",
        "description",
        "events",
        "supervisor",
        "telemetry/names",
        "report",
        "inspect",
        "policy",
        "http",
        // A call: its telemetry, its wire format, the server side, the node, and the client side.
        "telemetry",
        "wire",
        "layer",
        "service",
        "node",
        "client",
        "durable",
        // Control queries, and the entry points of programs.
        "control",
        "handle",
        "builder",
        "console",
        "run",
        "testing",
        // Re-exports.
        "api",
        "lib",
    ],
    exceptions: &[],
};

const GATEWAY: Crate = Crate {
    name: "qmesh-gateway",
    layers: &[
        // The shared core, and the parts of HTTP that protocols use.
        "dispatch",
        "http",
        // The protocol adapters, and the server that routes requests to them.
        "protocols",
        "http/router",
        "http/connection",
        // The entry points of programs.
        "port",
        "gateway",
        "import",
        "args",
        "run",
        "lib",
    ],
    exceptions: &[],
};
