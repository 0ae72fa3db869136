//! Binds a node's listeners and selects the addresses to announce.

use std::sync::Arc;

use qmesh_transport::{Address, BindError, Credentials, Listener};

use crate::{
    builder::NodeBuilder,
    node::{
        StartError,
        addresses::InitialAddresses,
        data_dir::DataDir,
        interfaces::{Interfaces, at},
        sockets::{Socket, Sockets},
    },
    task::Shards,
};

impl NodeBuilder {
    /// Also listens on a Unix socket and on TCP when explicit addresses are given (default: only when none
    /// are). An extra listener that cannot be bound is skipped.
    #[cfg(feature = "run")]
    pub(crate) const fn on_all_paths(mut self) -> Self {
        self.adds_tcp_and_unix = true;
        self
    }

    /// Binds the sockets of the node.
    pub(super) fn bind(
        &mut self,
        credentials: &Credentials,
        shards: &Shards,
        data_dir: Option<&DataDir>,
    ) -> Result<Sockets, StartError> {
        let mut bound = Sockets::default();
        let network = self.memory.take();
        if let Some(network) = &network {
            let endpoint = network.bind(credentials.name(), credentials.clone())?;
            bound.listeners.push(endpoint.listener());
            bound.dialers.push(endpoint.dialer());
            bound.memory.push(endpoint);
        }
        // A `Stdio` address reaches only the parent process, so on its own it does not replace the default
        // listeners.
        let uses_defaults = network.is_none() && self.listen.iter().all(|address| *address == Address::Stdio);
        if uses_defaults {
            self.listen.push(Address::Quic { host: "127.0.0.1".to_owned(), port: 0 });
        }
        let bind = |address: &Address| {
            shards.next().enter(|| Socket::bind(address, credentials.clone(), &self.config))
        };
        for address in &self.listen {
            match (address, &network) {
                (Address::Memory(name), Some(network)) => {
                    let endpoint = network.bind(name, credentials.clone())?;
                    bound.listeners.push(endpoint.listener());
                    bound.memory.push(endpoint);
                }
                _ => bound.add(bind(address)?),
            }
        }
        // `bound.bound` lists the operating system sockets. A node that has only in-memory listeners is done
        // here.
        if bound.bound.is_empty() {
            return Ok(bound);
        }
        self.config.streams().validate().map_err(BindError::Config)?;
        if uses_defaults || self.adds_tcp_and_unix {
            let any_port =
                self.listen.iter().any(|address| address.host_and_port().is_some_and(|(_, port)| port == 0));
            bind_tcp(&mut bound, &bind, any_port);
            bind_unix(&mut bound, &bind, data_dir);
        }
        bound.dial_all_schemes(credentials, &self.config)?;
        Ok(bound)
    }

    /// Returns the addresses to announce for the bound sockets, and announces them in the local network.
    #[cfg_attr(not(feature = "mdns"), expect(unused_variables, reason = "only mDNS needs the credentials"))]
    pub(super) fn addresses(
        &mut self,
        credentials: &Credentials,
        bound: &Sockets,
    ) -> Result<InitialAddresses, StartError> {
        let listening = bound.listeners.iter().map(|listener| listener.local_address());
        let mut listening: Vec<_> = listening.filter(|address| *address != Address::Stdio).collect();
        let has_wildcard = listening.iter().any(Address::is_unspecified);
        // Addresses that the program has added stay where they are.
        let follows_private_address = self.advertise.is_empty()
            && self.private_address.take().is_some_and(|address| self.listen == [address]);
        let interfaces =
            if has_wildcard || follows_private_address { list_interfaces() } else { Interfaces::default() };
        if self.advertise.is_empty() {
            listening =
                listening.into_iter().flat_map(|local| without_wildcard(local, &interfaces)).collect();
        }
        let announced = announced(&listening, std::mem::take(&mut self.advertise))?;
        Ok(InitialAddresses {
            #[cfg(feature = "mdns")]
            mdns: self.local_network(credentials, &announced, bound)?,
            announced,
            interfaces,
            follows_private_address,
        })
    }
}

fn list_interfaces() -> Interfaces {
    Interfaces::list().unwrap_or_else(|error| {
        tracing::info!(
            target: "qmesh::runtime", %error,
            "the network interfaces cannot be listed, so the node announces only what is advertised explicitly"
        );
        Interfaces::default()
    })
}

/// Replaces a wildcard with the addresses of the host's network interface, if it has exactly one.
fn without_wildcard(local: Address, interfaces: &Interfaces) -> Vec<Address> {
    let found = if local.is_unspecified() { interfaces.for_wildcard(&local) } else { Vec::new() };
    if found.is_empty() { vec![local] } else { found }
}

/// Listens on TCP at the port of each UDP socket, unless a TCP address is configured. If that port cannot be
/// bound and `any_port` is set, falls back to an ephemeral port.
fn bind_tcp(bound: &mut Sockets, bind: &impl Fn(&Address) -> Result<Socket, BindError>, any_port: bool) {
    let listed: Vec<_> = bound.listeners.iter().map(|listener| listener.local_address()).collect();
    if listed.iter().any(|address| matches!(address, Address::Tcp { .. })) {
        return;
    }
    for address in listed {
        let Address::Quic { host, port } = address else { continue };
        let on_same_port = bind(&Address::Tcp { host: host.clone(), port });
        match on_same_port
            .or_else(|error| if any_port { bind(&Address::Tcp { host, port: 0 }) } else { Err(error) })
        {
            Ok(socket) => bound.add(socket),
            Err(error) => tracing::info!(
                target: "qmesh::runtime", %error,
                "the node does not listen on TCP, so it is unreachable where UDP is blocked"
            ),
        }
    }
}

/// Listens on a Unix socket in the node's directory, unless a Unix address is configured.
fn bind_unix(
    bound: &mut Sockets,
    bind: &impl Fn(&Address) -> Result<Socket, BindError>,
    data_dir: Option<&DataDir>,
) {
    let is_unix = |listener: &Arc<dyn Listener>| matches!(listener.local_address(), Address::Unix(_));
    let folder = data_dir.and_then(|dir| std::path::absolute(dir.folder()).ok());
    let path = folder.and_then(|folder| folder.join("socket").into_os_string().into_string().ok());
    let Some(path) = path.filter(|_| !bound.listeners.iter().any(is_unix)) else { return };
    match bind(&Address::Unix(path)) {
        Ok(socket) => bound.add(socket),
        Err(error) => tracing::info!(
            target: "qmesh::runtime", %error,
            "the node has no Unix socket, so sessions within this host take a slower path"
        ),
    }
}

/// Returns the addresses that peers can dial, in the order of the listeners.
///
/// An advertised address replaces the addresses of all sockets that have the same scheme. Sockets with other
/// schemes take only the host from the advertised address, because they may be bound to a wildcard or to a
/// container-internal address. If the advertised port differs from the bound port, that mapping applies to
/// sockets of every scheme on the bound port.
fn announced(listening: &[Address], advertised: Vec<Address>) -> Result<Vec<Address>, StartError> {
    let wildcard = |addresses: &[Address]| addresses.iter().find(|address| address.is_unspecified()).cloned();
    let unusable = wildcard(&advertised).or_else(|| wildcard(listening).filter(|_| advertised.is_empty()));
    if let Some(address) = unusable {
        return Err(StartError::NothingToAdvertise(address));
    }
    let replaces = |external: &Address, local: &Address| {
        // A reverse proxy in front of the node terminates TLS for `wss`.
        external.scheme() == local.scheme() || (external.scheme(), local.scheme()) == ("wss", "ws")
    };
    let not_replaced =
        listening.iter().filter(|local| !advertised.iter().any(|external| replaces(external, local)));
    let derived: Vec<_> =
        not_replaced.flat_map(|local| as_advertised(local, listening, &advertised)).collect();
    let mut announced = advertised;
    for address in derived {
        if !announced.contains(&address) {
            announced.push(address);
        }
    }
    Ok(announced)
}

/// Returns one copy of the listen address `local` for each advertised host. Returns `local` unchanged if
/// there is no such host.
fn as_advertised(local: &Address, listening: &[Address], advertised: &[Address]) -> Vec<Address> {
    let Some((_, local_port)) = local.host_and_port() else { return vec![local.clone()] };
    let hosts = advertised.iter().filter_map(|external| {
        let (host, port) = external.host_and_port()?;
        let is_mapped = listening.iter().any(|other| {
            other.scheme() == external.scheme()
                && other.host_and_port().is_some_and(|(_, port)| port == local_port)
        });
        Some(at(local, host, if is_mapped { port } else { local_port }))
    });
    let hosts: Vec<_> = hosts.collect();
    if hosts.is_empty() { vec![local.clone()] } else { hosts }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(texts: &[&str]) -> Vec<Address> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    #[test]
    fn each_socket_is_announced_at_its_externally_reachable_address() {
        for (listening, advertised, expected) in [
            (&["quic://10.0.0.5:1", "unix:///a"][..], &[][..], &["quic://10.0.0.5:1", "unix:///a"][..]),
            (
                &["quic://0.0.0.0:1", "tcp://0.0.0.0:1", "ws://0.0.0.0:80/mesh", "unix:///a"],
                &["quic://a.example:1"],
                &["quic://a.example:1", "tcp://a.example:1", "ws://a.example/mesh", "unix:///a"],
            ),
            // A container that publishes port 1 as port 5001.
            (
                &["quic://172.17.0.2:1", "tcp://172.17.0.2:1"],
                &["quic://a.example:5001"],
                &["quic://a.example:5001", "tcp://a.example:5001"],
            ),
            (
                &["quic://0.0.0.0:1", "tcp://0.0.0.0:1"],
                &["quic://a:1", "tcp://b:2"],
                &["quic://a:1", "tcp://b:2"],
            ),
            (&["ws://0.0.0.0:8080/a"], &["wss://web.example/a"], &["wss://web.example/a"]),
            (&["memory://a"], &["memory://b"], &["memory://b"]),
        ] {
            let announced = announced(&addresses(listening), addresses(advertised)).unwrap();
            assert_eq!(announced, addresses(expected), "{listening:?}");
        }
    }

    #[test]
    fn a_wildcard_is_never_announced() {
        for (listening, advertised) in
            [(&["quic://0.0.0.0:1"][..], &[][..]), (&["quic://10.0.0.5:1"], &["quic://[::]:1"])]
        {
            let refused = announced(&addresses(listening), addresses(advertised)).unwrap_err();
            assert!(matches!(refused, StartError::NothingToAdvertise(_)), "{refused}");
        }
    }
}
