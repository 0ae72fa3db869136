//! The bridge, the hosts' namespaces, and the rules that partition them.

use std::{net::Ipv4Addr, process::Command};

use anyhow::{Context as _, Result, ensure};

/// The address of the CLI clients that watch and call the hosts. Their interface is the bridge itself.
const CLIENT_ADDRESS: &str = "10.0.0.254/24";
const BRIDGE: &str = "cable";

/// A host's network: a namespace with one interface on the bridge.
#[derive(Debug)]
pub(super) struct Network {
    pub(super) name: &'static str,
    pub(super) address: Ipv4Addr,
}

/// Runs a tool and returns what it prints.
pub(super) fn run_tool(line: &str) -> Result<String> {
    let mut words = line.split_whitespace();
    let program = words.next().context("the command line is empty")?;
    let output = Command::new(program).args(words).output();
    let output = output.with_context(|| format!("{program} failed to start"))?;
    let stderr_text = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`{line}` ended with {}: {}", output.status, stderr_text.trim());
    Ok(String::from_utf8(output.stdout)?)
}

/// Sets up the bridge. `/run`, where `ip netns` keeps its names, is a new mount that only this
/// process and its children see.
pub(super) fn set_up() -> Result<()> {
    run_tool("mount -t tmpfs tmpfs /run")?;
    run_tool("ip link set lo up")?;
    run_tool(&format!("ip link add {BRIDGE} type bridge"))?;
    run_tool(&format!("ip addr add {CLIENT_ADDRESS} dev {BRIDGE}"))?;
    run_tool(&format!("ip link set {BRIDGE} up"))?;
    Ok(())
}

// === impl Network ===

impl Network {
    /// Adds a host to the bridge.
    pub(super) fn add(name: &'static str, address: Ipv4Addr) -> Result<Self> {
        run_tool(&format!("ip netns add {name}"))?;
        run_tool(&format!("ip link add to-{name} type veth peer name eth0 netns {name}"))?;
        run_tool(&format!("ip link set to-{name} master {BRIDGE} up"))?;
        run_tool(&format!("ip -n {name} link set lo up"))?;
        run_tool(&format!("ip -n {name} link set eth0 up"))?;
        run_tool(&format!("ip -n {name} addr add {address}/24 dev eth0"))?;
        Ok(Self { name, address })
    }

    /// Replaces the address of the host.
    pub(super) fn move_to(&mut self, address: Ipv4Addr) -> Result<()> {
        let Self { name, address: old } = self;
        run_tool(&format!("ip -n {name} addr del {old}/24 dev eth0"))?;
        run_tool(&format!("ip -n {name} addr add {address}/24 dev eth0"))?;
        self.address = address;
        Ok(())
    }

    /// Drops all packets from `other` that arrive here from now on.
    pub(super) fn drop_from(&self, other: &Self) -> Result<()> {
        self.nft("add table inet cut")?;
        self.nft("add chain inet cut arriving { type filter hook input priority 0 ; }")?;
        self.nft(&format!("add rule inet cut arriving ip saddr {} drop", other.address))
    }

    /// Drops all UDP from `other` that arrives here from now on.
    pub(super) fn drop_udp_from(&self, other: &Self) -> Result<()> {
        self.nft("add table inet cut")?;
        self.nft("add chain inet cut arriving { type filter hook input priority 0 ; }")?;
        self.nft(&format!("add rule inet cut arriving ip saddr {} meta l4proto udp drop", other.address))
    }

    /// Removes all rules that drop packets.
    pub(super) fn heal(&self) -> Result<()> {
        self.nft("add table inet cut")?;
        self.nft("delete table inet cut")
    }

    /// Counts packets to `address` from now on.
    pub(super) fn count_packets_to(&self, address: Ipv4Addr) -> Result<()> {
        self.nft("add table inet seen")?;
        self.nft("add chain inet seen leaving { type filter hook output priority 0 ; }")?;
        self.nft(&format!("add rule inet seen leaving ip daddr {address} counter"))
    }

    /// The number of counted packets.
    pub(super) fn packet_count(&self) -> Result<u64> {
        let listed = run_tool(&format!("ip netns exec {} nft list table inet seen", self.name))?;
        let packets = listed.split_once("counter packets ").and_then(|(_, rest)| rest.split_once(' '));
        Ok(packets.with_context(|| format!("no counter in {listed}"))?.0.parse()?)
    }

    fn nft(&self, command: &str) -> Result<()> {
        run_tool(&format!("ip netns exec {} nft {command}", self.name)).map(drop)
    }
}
