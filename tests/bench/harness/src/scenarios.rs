//! The scenarios, one row each. A new row with one of the shapes below needs no other change.

use anyhow::{Result, anyhow};

/// The kind of load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// Calls that echo their payload. Each caller waits for its response.
    Unary,
    /// Calls at a fixed rate, which is this percentage of the system's own capacity.
    Paced(u8),
    /// One-way messages at full speed. The receiver checks their order.
    OneWay,
    /// This many one-way messages, to a receiver that is slower than their sender.
    Flood(u64),
    /// Items that the server sends at full speed. The driver checks their order.
    Items,
    /// Service actors that start and stop.
    Starts,
    /// Idle sessions, channels or services.
    Idle(Resource),
}

/// The resource whose memory use an idle scenario measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// A connection between two processes.
    Session,
    /// A stream of calls in a session.
    Channel,
    /// A callable service.
    Service,
}

/// Where the processes of a system run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placement {
    /// All processes on one core. This measures only the work, without the time to wake an idle core.
    OneCore,
    /// Driver and server each on its own core, as in containers with one CPU. tokio then starts one worker.
    CoreEach,
    /// On any core.
    Anywhere,
    /// Caller and service in one process.
    OneProcess,
}

/// One scenario.
#[derive(Debug)]
pub struct Scenario {
    /// The name on the command line and in the tables.
    pub id: &'static str,
    /// A one-line description.
    pub title: &'static str,
    /// The kind of load.
    pub shape: Shape,
    /// The number of callers or senders. Each one-way sender has its own service.
    pub callers: usize,
    /// The size of a message. A response has the same size.
    pub payload_bytes: usize,
    /// Where the processes run.
    pub placement: Placement,
    /// The number of processes that serve the same service.
    pub servers: usize,
    /// The largest UDP payload that QUIC may probe, or `None` for the system's default.
    pub mtu: Option<u16>,
    /// The message size of the concurrent bulk stream, if there is one.
    pub bulk_bytes: Option<usize>,
}

/// The UDP payload of an Ethernet frame.
const ETHERNET: u16 = 1452;
/// A UDP payload for paths with jumbo frames, and for loopback.
const JUMBO: u16 = 6400;
/// Maximum overhead of a message beyond its payload.
const OVERHEAD: usize = 64 * 1024;
/// The size of the messages on the bulk stream of `mixed`.
const BULK: usize = 8 << 20;

const UNARY: Scenario = Scenario {
    id: "",
    title: "",
    shape: Shape::Unary,
    callers: 64,
    payload_bytes: 64,
    placement: Placement::Anywhere,
    servers: 1,
    mtu: Some(ETHERNET),
    bulk_bytes: None,
};
const ONE_WAY: Scenario = Scenario { shape: Shape::OneWay, callers: 1, ..UNARY };
const ITEMS: Scenario = Scenario { shape: Shape::Items, callers: 1, ..UNARY };
const IN_ONE_NODE: Scenario = Scenario { callers: 1, placement: Placement::OneProcess, ..UNARY };
const IDLE: Scenario = Scenario { callers: 1, ..UNARY };
/// A system without a codec sends as many bytes as an order has in MessagePack.
const ORDERS: Scenario = Scenario { payload_bytes: 214, ..UNARY };
const PINNED: Scenario = Scenario { placement: Placement::CoreEach, ..ORDERS };
const PACED: Scenario = Scenario { callers: 256, ..ORDERS };

/// Every scenario, in the order of measurement.
pub static SCENARIOS: &[Scenario] = &[
    Scenario {
        id: "latency",
        title: "unary 64 B, 1 caller, all processes on one core",
        callers: 1,
        placement: Placement::OneCore,
        ..UNARY
    },
    Scenario { id: "calls64", title: "unary 64 B, 64 callers on one connection", ..UNARY },
    Scenario { id: "calls256", title: "unary 64 B, 256 callers on one connection", callers: 256, ..UNARY },
    Scenario {
        id: "calls16k",
        title: "unary 16 KiB, 64 callers on one connection, MTU 6400",
        payload_bytes: 16 << 10,
        mtu: Some(JUMBO),
        ..UNARY
    },
    Scenario { id: "oneway", title: "one-way 64 B flat out, counted in order by the receiver", ..ONE_WAY },
    Scenario { id: "oneway-6400", title: "one-way 64 B flat out, MTU 6400", mtu: Some(JUMBO), ..ONE_WAY },
    Scenario { id: "items", title: "server stream of 100 B items", payload_bytes: 100, ..ITEMS },
    Scenario {
        id: "items-6400",
        title: "server stream of 100 B items, MTU 6400",
        payload_bytes: 100,
        mtu: Some(JUMBO),
        ..ITEMS
    },
    Scenario {
        id: "bulk",
        title: "bulk stream in 64 KiB chunks, MTU 1452",
        payload_bytes: 64 << 10,
        ..ITEMS
    },
    Scenario {
        id: "bulk-6400",
        title: "bulk stream in 64 KiB chunks, MTU 6400",
        payload_bytes: 64 << 10,
        mtu: Some(JUMBO),
        ..ITEMS
    },
    Scenario {
        id: "bulk-auto",
        title: "bulk stream in 64 KiB chunks, MTU not set",
        payload_bytes: 64 << 10,
        mtu: None,
        ..ITEMS
    },
    Scenario { id: "local", title: "in one node: call 64 B, 1 caller", ..IN_ONE_NODE },
    Scenario {
        id: "local-oneway",
        title: "in one node: one-way 64 B flat out",
        shape: Shape::OneWay,
        ..IN_ONE_NODE
    },
    Scenario {
        id: "local-start",
        title: "in one node: start and stop of a service actor",
        shape: Shape::Starts,
        payload_bytes: 0,
        ..IN_ONE_NODE
    },
    Scenario { id: "mixed-alone", title: "unary 64 B, 64 callers, without the other stream", ..UNARY },
    Scenario {
        id: "mixed",
        title: "unary 64 B, 64 callers, while one other stream moves 8 MiB messages",
        bulk_bytes: Some(BULK),
        ..UNARY
    },
    Scenario {
        id: "oneway8",
        title: "one-way 64 B flat out, 8 senders to 8 services",
        callers: 8,
        ..ONE_WAY
    },
    Scenario {
        id: "idle-session",
        title: "memory of the server per idle session",
        shape: Shape::Idle(Resource::Session),
        ..IDLE
    },
    Scenario {
        id: "idle-channel",
        title: "memory of the server per idle channel",
        shape: Shape::Idle(Resource::Channel),
        ..IDLE
    },
    Scenario {
        id: "idle-service",
        title: "memory of the server per idle service",
        shape: Shape::Idle(Resource::Service),
        ..IDLE
    },
    Scenario {
        id: "balanced",
        title: "unary 64 B, 64 callers spread over 3 server processes",
        servers: 3,
        ..UNARY
    },
    Scenario { id: "compute", title: "unary, 64 callers, 100 µs of work in a `&self` handler", ..UNARY },
    Scenario { id: "compute-entities", title: "unary, 64 callers, 100 µs of work in 64 entities", ..UNARY },
    Scenario {
        id: "flood",
        title: "one-way 64 B, 500,000 messages for a receiver that is slower than their sender",
        shape: Shape::Flood(500_000),
        ..ONE_WAY
    },
    Scenario { id: "orders-1", title: "calls with an order, 1 caller", callers: 1, ..ORDERS },
    Scenario { id: "orders-64", title: "calls with an order, 64 callers on one connection", ..ORDERS },
    Scenario {
        id: "orders-oneway",
        title: "one-way orders flat out",
        shape: Shape::OneWay,
        callers: 1,
        ..ORDERS
    },
    Scenario {
        id: "orders-stream",
        title: "server stream of orders",
        shape: Shape::Items,
        callers: 1,
        ..ORDERS
    },
    Scenario { id: "pinned-64", title: "calls with an order, 64 callers, a core for each process", ..PINNED },
    Scenario {
        id: "pinned-oneway",
        title: "one-way orders, a core for each process",
        shape: Shape::OneWay,
        callers: 1,
        ..PINNED
    },
    Scenario {
        id: "pinned-stream",
        title: "server stream of orders, a core for each process",
        shape: Shape::Items,
        callers: 1,
        ..PINNED
    },
    Scenario {
        id: "paced-10",
        title: "calls with an order, at 10% of the system's own rate with 256 callers",
        shape: Shape::Paced(10),
        ..PACED
    },
    Scenario {
        id: "paced-50",
        title: "calls with an order, at 50% of the system's own rate with 256 callers",
        shape: Shape::Paced(50),
        ..PACED
    },
    Scenario {
        id: "paced-80",
        title: "calls with an order, at 80% of the system's own rate with 256 callers",
        shape: Shape::Paced(80),
        ..PACED
    },
];

/// The groups of scenarios, each with a short alias that `--scenarios` also accepts.
const ALIASES: [(&str, &str); 12] = [
    ("latency", "S1"),
    ("calls64", "S2"),
    ("calls256", "S3"),
    ("calls16k", "S4"),
    ("oneway", "S5"),
    ("items", "S6"),
    ("bulk", "S7"),
    ("local", "S8"),
    ("mixed", "S9"),
    ("oneway8", "S10"),
    ("idle", "S11"),
    ("balanced", "S12"),
];

/// The ids of the network scenarios that every complete system supports: calls, one-way messages and streams.
pub const OVER_A_NETWORK: &[&str] = &[
    "latency",
    "calls64",
    "calls256",
    "calls16k",
    "oneway",
    "oneway-6400",
    "items",
    "items-6400",
    "bulk",
    "bulk-6400",
    "mixed-alone",
    "mixed",
    "oneway8",
    "idle-session",
    "balanced",
    "flood",
];

/// Finds a scenario by id, ignoring case.
///
/// # Errors
/// Fails if there is no such scenario.
pub fn find(id: &str) -> Result<&'static Scenario> {
    SCENARIOS
        .iter()
        .find(|scenario| scenario.id.eq_ignore_ascii_case(id))
        .ok_or_else(|| anyhow!("no scenario {id}"))
}

// === impl Scenario ===

impl Scenario {
    /// The largest message that both sides must allow.
    #[must_use]
    pub fn message_bytes_max(&self) -> usize {
        self.payload_bytes.max(self.bulk_bytes.unwrap_or_default()) + OVERHEAD
    }

    /// The number of services that receive one-way messages. With several senders, each has its own service.
    #[must_use]
    pub fn services(&self) -> usize {
        if self.shape == Shape::OneWay { self.callers } else { 1 }
    }

    /// Whether `name` on the command line selects this scenario. `name` can be the scenario's id, its group
    /// (the part of the id before the dash), or the group's alias.
    pub(crate) fn is_named(&self, name: &str) -> bool {
        let group = self.id.split('-').next().unwrap_or(self.id);
        let alias = ALIASES.iter().find(|(of, _)| *of == group).map_or(group, |(_, alias)| *alias);
        let aliased_id = self.id.replacen(group, alias, 1);
        [self.id, group, aliased_id.as_str(), alias].iter().any(|each| each.eq_ignore_ascii_case(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_selects_a_scenario_or_its_whole_group() {
        let named = |name: &str| -> Vec<_> {
            SCENARIOS.iter().filter(|scenario| scenario.is_named(name)).map(|scenario| scenario.id).collect()
        };
        assert_eq!(named("Bulk"), ["bulk", "bulk-6400", "bulk-auto"]);
        assert_eq!(named("local-oneway"), ["local-oneway"]);
        assert_eq!(named("latency"), ["latency"]);
        assert_eq!(named("FLOOD"), ["flood"]);
        assert!(named("S").is_empty() && named("calls").is_empty());
        assert_eq!(named("s7"), named("bulk"));
        assert_eq!(named("S8-oneway"), ["local-oneway"]);
        assert_eq!(named("S1"), ["latency"]);
    }

    #[test]
    fn ids_are_distinct() {
        for scenario in SCENARIOS {
            assert!(std::ptr::eq(find(scenario.id).unwrap(), scenario));
        }
    }
}
