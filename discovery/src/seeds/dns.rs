//! Addresses from DNS.

use std::{
    net::{IpAddr, SocketAddr},
    str::FromStr,
};

use hickory_resolver::{
    TokioResolver,
    config::{ConnectionConfig, LookupIpStrategy, NameServerConfig, ResolverConfig},
    net::{NetError, runtime::TokioRuntimeProvider},
    proto::rr::{Name, RecordType},
    system_conf::read_system_conf,
};
use qmesh_transport::Address;

use super::{SeedError, system_dns};

/// Returns a QUIC address with `port` for each IP address of `host`.
pub(super) async fn resolve(
    host: &str,
    port: u16,
    server: Option<SocketAddr>,
) -> Result<Vec<Address>, SeedError> {
    // hickory rejects some names that the system resolves, such as a container's with an underscore.
    if server.is_none() && (Name::from_utf8(host).is_err() || system_config().is_none()) {
        return system_dns::resolve(host, port).await;
    }
    let found = lookup(host, port, server).await;
    found.map_err(|source| SeedError::Dns { host: host.to_owned(), source: source.into() })
}

/// Whether the name exists, with or without addresses. Returns false only if DNS answers NXDOMAIN for all
/// forms of the name, including those completed with the system's search domains. If no server answers, or
/// the system's resolver is used, the name counts as existing.
pub(super) async fn exists(host: &str, server: Option<SocketAddr>) -> bool {
    let config = server.map(config_for).or_else(system_config);
    let (Ok(name), Ok(resolver), Some(config)) = (Name::from_str(host), resolver(server), config) else {
        return true;
    };
    let domains = if name.is_fqdn() { &[] } else { config.search() };
    let completed = domains.iter().chain(config.domain().filter(|_| !name.is_fqdn()));
    let completed = completed.filter_map(|domain| name.clone().append_domain(domain).ok());
    let mut absolute = name.clone();
    absolute.set_fqdn(true);
    for name in std::iter::once(absolute).chain(completed) {
        match resolver.lookup(name, RecordType::A).await {
            Err(error) if error.is_nx_domain() => {}
            _ => return true,
        }
    }
    false
}

async fn lookup(host: &str, port: u16, server: Option<SocketAddr>) -> Result<Vec<Address>, NetError> {
    match resolver(server)?.lookup_ip(host).await {
        Ok(found) => Ok(found.iter().map(|ip| Address::quic(SocketAddr::new(ip, port))).collect()),
        // A name without addresses means that the mesh has no nodes yet.
        Err(error) if error.is_no_records_found() => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Creates a new resolver for each lookup, so that nothing is cached and changes of the system's
/// configuration apply.
fn resolver(server: Option<SocketAddr>) -> Result<TokioResolver, NetError> {
    let mut builder = match server {
        Some(server) => {
            TokioResolver::builder_with_config(config_for(server), TokioRuntimeProvider::default())
        }
        None => TokioResolver::builder_tokio()?,
    };
    builder.options_mut().ip_strategy = LookupIpStrategy::Ipv4AndIpv6;
    builder.build()
}

/// Returns the system's configuration, or `None` if only the system's own resolver can apply it.
fn system_config() -> Option<ResolverConfig> {
    // macOS and Windows support split DNS, which VPNs use. hickory does not read its rules.
    if cfg!(any(target_vendor = "apple", windows)) {
        return None;
    }
    let (config, _options) = read_system_conf().ok()?;
    (!has_link_local_server(&config)).then_some(config)
}

/// Whether a name server has a link-local address, such as `fe80::1%eth0`. hickory drops the
/// interface from such addresses, so the system's own resolver has to be used.
fn has_link_local_server(config: &ResolverConfig) -> bool {
    let is_link_local = |ip: IpAddr| matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
    config.name_servers().iter().any(|server| is_link_local(server.ip))
}

fn config_for(server: SocketAddr) -> ResolverConfig {
    let mut udp = ConnectionConfig::udp();
    udp.port = server.port();
    ResolverConfig::from_name_servers(vec![NameServerConfig::new(server.ip(), true, vec![udp])])
}

#[cfg(test)]
mod tests;
