//! The layers of each product crate, with the permitted exceptions and import cycles.

/// The intended structure of one crate. Modules are named by their file below `src`, without `.rs`.
pub(crate) struct Crate {
    pub(crate) name: &'static str,
    /// The layers, from the lowest to the highest. A layer includes its submodules, except submodules that
    /// are listed as layers of their own.
    pub(crate) layers: &'static [&'static str],
    /// Permitted upward imports: the lower layer, the higher layer that it imports, and the reason.
    pub(crate) exceptions: &'static [(&'static str, &'static str, &'static str)],
    /// Permitted import cycles: one of the files in the cycle, and the reason.
    pub(crate) cycles: &'static [(&'static str, &'static str)],
}

pub(crate) static CRATES: [Crate; 18] = [
    TRANSPORT, QTALK, DISCOVERY, MACROS, BUILD, RUNTIME, INGRESS, HTTP, REPLICAS, STORE, WORKFLOWS, SERVICES,
    SCHEMA, HOST, GATEWAY, TERMINAL, DEMO, CLI,
];

/// The reason for most small cycles.
const SUBMODULES: &str = "a module uses its submodules, which use items that it defines";

const TRANSPORT: Crate = Crate {
    name: "qmesh-transport",
    layers: &[
        // Shared utilities.
        "backoff",
        "files",
        "panic",
        // Identities and addresses.
        "crypto",
        "text",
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
    cycles: &[
        ("session", "a session opens channels, and a channel's errors include the session's"),
        ("identity/authority", "the CA issues credentials, which are verified against the CA"),
        ("identity/revocation", "trust verifies revocation lists, which apply to the peers that it verifies"),
        ("mux", SUBMODULES),
        ("scheduler", SUBMODULES),
        ("outside/certificate", "`PortCertificate::accept` is a shortcut for `PortTls::accept`"),
        ("quic/dial", "the dialer sends join requests, which dial as sessions do"),
        ("sniff/http", "protocol detection and the HTTP parser share the result type"),
        (
            "stream/connect",
            "`connect` selects a carrier, and each carrier returns its `Connected` and `Ends`",
        ),
    ],
};

const QTALK: Crate = Crate {
    name: "qmesh-qtalk",
    layers: &["config", "codec", "qmux", "seam", "channel", "session", "carrier", "call", "lib"],
    exceptions: &[("seam", "carrier", "the seam selects between qmux and QUIC's own streams")],
    cycles: &[
        ("seam", "the seam selects between qmux and QUIC, and the QUIC carrier creates sessions"),
        ("call/peer", "a peer runs handlers, which can call back through that peer"),
        ("codec", SUBMODULES),
    ],
};

const DISCOVERY: Crate = Crate {
    name: "qmesh-discovery",
    layers: &[
        // Data and interfaces.
        "now",
        "stats",
        "tally",
        "record",
        "config",
        "carrier",
        "membership",
        "directory",
        // The two gossip protocols, and the handle in front of them.
        "neighbours",
        "suspicions",
        "gossip",
        "pulse",
        "gopher_map",
        "seeds",
        "lib",
    ],
    exceptions: &[],
    cycles: &[("gossip", SUBMODULES), ("gossip/filter", SUBMODULES), ("seeds", SUBMODULES)],
};

const MACROS: Crate = Crate {
    name: "qmesh-macros",
    layers: &[
        "problems",
        "lifetime_hint",
        "marks",
        "options",
        "signature",
        "protobuf",
        "contract",
        "describe",
        "expand",
        "lib",
    ],
    exceptions: &[],
    cycles: &[("expand", SUBMODULES)],
};

const BUILD: Crate = Crate {
    name: "qmesh-build",
    layers: &["error", "comments", "files", "modules", "receivers", "services", "protos", "lib"],
    exceptions: &[],
    cycles: &[],
};

const RUNTIME: Crate = Crate {
    name: "qmesh",
    layers: &[
        // The types that contracts use, with or without a node.
        "contract",
        // Settings and shared utilities.
        "debug",
        "collections",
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
        "builder",
        "handle",
        "console",
        "run",
        "testing",
        // Re-exports.
        "api",
        "root_aliases",
        "lib",
    ],
    exceptions: &[
        ("client", "builder", "`ServiceClient::local` starts its own node, for unit tests of a service"),
        ("client", "handle", "`ServiceClient::local` starts its own node, for unit tests of a service"),
        ("builder", "handle", "the builder returns the handle, and `Node::builder` returns a builder"),
    ],
    cycles: &[
        ("node/state", "the peer and service loops run on the node's state, which owns their data"),
        ("node/diagnostics", SUBMODULES),
        ("codec/erased", SUBMODULES),
        ("client/invocation", "`ServiceClient::local` starts a node, whose control server makes calls"),
        ("telemetry/span", "the recorder stores a span, and samples by the span's trace"),
        ("telemetry/export", "exporters are configured by variables, whose errors are export errors"),
        ("telemetry/watch", "the watch feeds flows and taps, which drop the entries that it stops tracking"),
        ("telemetry/history", SUBMODULES),
        ("call/inherited", "a handler's state says whether it has notes, and takes them after a poll"),
        ("report/findings", "a node's report carries the findings that it has made itself"),
        ("report/waterfall", "a waterfall has an outline, which is made from its rows"),
        ("service/endpoint", "an endpoint serves a channel, whose calls go to that endpoint"),
        ("console/guard", "the guard checks requests against the console's token"),
        (
            "client/routing/route",
            "a route owns its remote endpoints, which open channels with the route's state",
        ),
        ("control/certificates", "a certificate request may be forwarded to other nodes"),
        ("events/follow", "the event log creates the event stream, which reads from the log"),
        (
            "service/actor/handlers",
            "a state holds the functions that create its turns, which run on that state",
        ),
        ("service/actor/keyed", "the runner hands off keyed calls, and gets them back if the key is local"),
        (
            "durable/entity",
            "a commit starts the deliveries of the outbox, and each delivery ends in a commit",
        ),
        ("service/entities", "the manager runs activations, which report back to it"),
        ("service/host", "a service's core holds its host, and passes itself to that host"),
        ("service/replies/reply", "a reply writes to its channel's sending half, which encodes reply heads"),
        ("telemetry/logged", "the log span carries the trace of the handler that runs inside it"),
        ("testing/mesh", "a test mesh and its builder create each other, and checks read the mesh"),
        ("wire/credit", SUBMODULES),
    ],
};

const INGRESS: Crate = Crate {
    name: "qmesh-ingress",
    layers: &[
        "disclosure",
        "failures",
        "headers",
        "roots",
        "replicas",
        "callers",
        "shares",
        "budget",
        "descriptors",
        "http2",
        "open_ended",
        "admission",
        "linger",
        "accept",
        "lib",
    ],
    exceptions: &[],
    cycles: &[],
};

const HTTP: Crate = Crate {
    name: "qmesh-http",
    layers: &[
        // Shared parts.
        "contract",
        "grpc",
        "statuses",
        "sticky",
        "profile",
        "routes",
        "headers",
        "body",
        "wire",
        "metrics",
        "telemetry",
        "problem",
        "upgrade",
        "executor",
        "websocket",
        "ending",
        "sites",
        "access_log",
        // The serving side.
        "channels",
        "service",
        "url",
        "dialer",
        "socket",
        "upstream",
        "health",
        "exposure",
        "router",
        // The calling side.
        "client",
        "other_hosts",
        "exchange",
        "framing",
        "http1",
        "connection",
        "proxy",
        "lib",
    ],
    exceptions: &[],
    cycles: &[],
};

const WORKFLOWS: Crate = Crate {
    name: "qmesh-workflows",
    layers: &[
        // Values and stored formats.
        "stop",
        "value",
        "fingerprint",
        "typed_hash",
        "loss",
        "reading",
        "tickets",
        "contract",
        "journal",
        "inbox",
        "head",
        "export",
        "ids",
        "resumption",
        "limiter",
        // What runs share, and their callers.
        "waits",
        "order",
        "permits",
        "process",
        "schedule",
        "clock",
        "settings",
        "instances",
        "metrics",
        "client",
        // The function and its operations.
        "execution",
        "operation",
        "limit",
        "heartbeats",
        "crashes",
        "attempts",
        "children",
        "compensation",
        "session",
        "flow",
        "driver",
        // The entity and its server.
        "watchers",
        "entity",
        "sweep",
        "admin",
        "server",
        "remote",
        "testing",
        "lib",
    ],
    exceptions: &[],
    cycles: &[("flow/interpreter", SUBMODULES)],
};

const REPLICAS: Crate = Crate {
    name: "qmesh-replicas",
    layers: &[
        // Shared parts.
        "error",
        "limits",
        "feed",
        "lib0",
        "census",
        "access",
        "authorizer",
        "protocol",
        // The two sides of replication.
        "owner",
        "replica", // The Rust API, and the services for external clients.
        "watch",
        "map",
        "presence",
        "relay",
        "document",
        "replicas",
        "front",
        "inspect",
        "service",
        "lib",
    ],
    exceptions: &[],
    cycles: &[],
};

const STORE: Crate = Crate {
    name: "qmesh-store",
    layers: &[
        "cron",
        "sorted",
        "mailbox",
        "format",
        "encoding",
        "checksums",
        "embedded",
        "sharded",
        "postgres",
        "configured",
        "testing",
        "lib",
    ],
    exceptions: &[],
    cycles: &[
        ("embedded/commit", "the tables create a writer, which rewrites their blocks"),
        ("embedded/direct", "the file uses direct writes, which are aligned to its page size"),
        ("postgres/settings", "the settings hold the TLS setup, whose key is read like their password file"),
    ],
};

const SERVICES: Crate = Crate {
    name: "qmesh-services",
    layers: &[
        // Shared utilities.
        "content",
        "drain",
        "inspection",
        "outside",
        "overview",
        "pattern",
        "port",
        "rate", // The services.
        "echo",
        "clock",
        "stock",
        "tunnel",
        "store",
        "topics",
        "mailbox",
        // Listeners for external clients.
        "nats",
        "qight",
        "lib",
    ],
    exceptions: &[],
    cycles: &[
        ("mailbox/backup/import", "the backup client's steps share the protocol's types and one transport"),
        ("mailbox/client", SUBMODULES),
        ("mailbox/instance", "an instance owns the mailbox states, which add their changes to its batch"),
        ("mailbox/signature", "an envelope carries a signature, which covers that envelope"),
        ("nats", SUBMODULES),
        ("qight", SUBMODULES),
        ("topics/hub", "the hub owns the table and the links, and subscriptions refer back to the hub"),
        ("tunnel/forwarder", "the forwarder routes PostgreSQL sessions, which return its error type"),
        ("tunnel/ledger", "the relay counts bytes in the ledger, by the relay's `Side`"),
    ],
};

const SCHEMA: Crate = Crate {
    name: "qmesh-schema",
    layers: &[
        // Resolving a description into a contract.
        "names",
        "protobuf/comments",
        "protobuf/soundness",
        "types",
        "protobuf",
        "lock",
        "protobuf/descriptors",
        "http_rules",
        "contract",
        // Outputs and conversions, which read a contract.
        "protobuf/text",
        "convert",
        "transcode",
        "check",
        "json_schema",
        "openapi",
        "graphql",
        "typescript",
        "python",
        "lib",
    ],
    exceptions: &[
        ("protobuf/soundness", "contract", "its errors are `ContractError`s"),
        ("types", "contract", "its errors are `ContractError`s"),
        ("lock", "contract", "a lock file is updated from contracts, which take their field numbers from it"),
        ("protobuf/descriptors", "contract", "it generates descriptors from a contract's methods"),
    ],
    cycles: &[
        ("contract", "a lock file is updated from contracts, which take their field numbers from it"),
        ("convert/document/packed", "its values are copied to MessagePack, whose reader is built on it"),
        ("check", SUBMODULES),
        ("openapi", SUBMODULES),
    ],
};

const HOST: Crate = Crate {
    name: "qmesh-host",
    layers: &[
        // The protocol and what it carries.
        "log",
        "pack",
        "frame",
        "types",
        "indexes",
        "definition",
        // Workers, and the calls in both directions.
        "worker",
        "pool",
        "catalog",
        "calls",
        "messages",
        "handler",
        "workflows",
        "services",
        // Attaching and leaving.
        "members",
        "operations",
        "session",
        "port",
        "host",
        "lib",
    ],
    exceptions: &[],
    cycles: &[],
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
    cycles: &[
        ("dispatch/catalog", SUBMODULES),
        ("protocols/browser", SUBMODULES),
        ("protocols/gopherpipe/arguments", SUBMODULES),
        ("protocols/graphql/input", "an input value may contain variables, whose values are inputs"),
        ("protocols/grpc/health", "the health service has a route, and looks up services as routes do"),
        ("protocols/json", SUBMODULES),
        ("protocols/qtalk/session", "a session runs exchanges and callbacks, which use the session's state"),
    ],
};

const TERMINAL: Crate = Crate {
    name: "qmesh-terminal",
    layers: &["text", "output", "exit", "next_steps", "lib"],
    exceptions: &[],
    cycles: &[],
};

const DEMO: Crate = Crate {
    name: "qmesh-demo",
    layers: &[
        "names",
        "logs",
        "words",
        "input",
        "record",
        "worker",
        "processes",
        "ledger",
        "progress",
        "gray_failure",
        "background_load",
        "run",
        "report",
        "lib",
        "main",
    ],
    exceptions: &[],
    cycles: &[],
};

const CLI: Crate = Crate {
    name: "qmesh-cli",
    layers: &[
        // Output.
        "pretty",
        "branches",
        "service_list",
        "session_path",
        "output_file",
        "buffered_log",
        "top",
        // Helpers of the commands.
        "parse",
        "payload",
        "signals",
        "executable",
        "process_group",
        "keeper",
        "restarts",
        "health",
        "operator_dir",
        "connect",
        "stock_calls",
        "peer",
        "rules",
        // Hosting a node.
        "process",
        "hosting",
        "hosted_node",
        "listeners",
        // The commands, and the entry point.
        "commands",
        "args",
        "help",
        "command_line",
        "logs",
        "main",
    ],
    exceptions: &[],
    cycles: &[("commands/import", SUBMODULES)],
};
