//! Chooses the addresses of this command's node and of its programs.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _, UdpSocket},
};

use anyhow::Context as _;
use qmesh::{
    __cli::{args::NodeArgs, read_address_file},
    Address,
};
use qmesh_terminal::exit::{Exit, Problem};

use crate::{hosting::Hosting, parse::addresses};

/// Unless it has an address, lets the node listen on the one from which this host reaches its seeds.
pub(super) fn choose_address(args: &mut NodeArgs) -> anyhow::Result<()> {
    if args.mdns {
        args.hosting.listen_in_the_network();
    }
    if args.mdns || !args.hosting.listen.is_empty() {
        return Ok(());
    }
    let path = args.identity.data_dir.path.join("seeds");
    let stored = read_address_file(&path).with_context(|| format!("cannot read {}", path.display()))?;
    let seeds = args.hosting.seed.iter().flatten().cloned().chain(stored);
    let seeds: Vec<_> = seeds.filter(|seed| !seed.is_loopback()).collect();
    let Some(first) = seeds.first() else { return Ok(()) };
    let ip = seeds.iter().flat_map(resolve).find_map(|seed| source_towards(seed).ok()).ok_or_else(|| {
        Problem::new(Exit::NoNode, format!("this host has no route to {first}"))
            .hint("try again when the network is up, or name its address: --listen IP:4433")
    })?;
    args.hosting.listen.push(addresses::parse_nodes(&any_port(ip)).map_err(Problem::usage)?);
    Ok(())
}

/// A free port at the node's address, or `None` if the programs keep their default.
pub(super) fn address_of_programs(hosting: &Hosting) -> Option<String> {
    if hosting.listen.is_empty() {
        return None;
    }
    let addresses = hosting.advertise.iter().chain(&hosting.listen).flatten();
    let ips = addresses.flat_map(resolve).map(|socket| socket.ip());
    // An advertised address may belong to a NAT.
    let own = ips.filter(|ip| UdpSocket::bind((*ip, 0)).is_ok());
    let best = own.min_by_key(|ip| (ip.is_loopback(), ip.is_unspecified()));
    Some(any_port(best.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST))))
}

fn any_port(ip: IpAddr) -> String {
    Address::quic((ip, 0).into()).to_string()
}

/// The node itself reports a name that does not resolve.
fn resolve(address: &Address) -> Vec<SocketAddr> {
    address.host_and_port().and_then(|socket| socket.to_socket_addrs().ok()).into_iter().flatten().collect()
}

/// Asks the routing table. This sends no packet.
fn source_towards(target: SocketAddr) -> io::Result<IpAddr> {
    let any: IpAddr =
        if target.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(target)?;
    Ok(socket.local_addr()?.ip())
}
