//! Finds nodes in the local network by multicast DNS, without configuration.
//!
//! A node announces `<node id>._qmesh._udp.local.` with its addresses and its port. Its TXT records are `id`,
//! the node id, and `mesh`, a hash of the mesh's name and CA (several hashes during a CA rotation). The
//! network learns nothing else about the mesh.

use std::{collections::BTreeMap, fmt, net::IpAddr, net::SocketAddr, sync::Arc, time::Duration};

use mdns_sd::{
    DaemonEvent, DaemonStatus, Receiver, ResolvedService, ServiceDaemon, ServiceEvent, ServiceInfo,
};
use parking_lot::Mutex;
use qmesh_transport::{Address, Credentials, NodeId};

use super::SeedError;

const SERVICE: &str = "_qmesh._udp.local.";

/// Maximum nodes to track from multicast DNS. Further nodes are ignored: a local network that reports more is
/// not trustworthy.
const NODES_MAX: usize = 1024;
/// How often the daemon's thread is checked. Its library offers no way to join it.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Starts a daemon with its thread.
type NewDaemon = Box<dyn Fn() -> mdns_sd::Result<ServiceDaemon> + Send + Sync>;

/// Announces this node in the local network and finds others. Cheap to clone. When the last clone
/// is dropped, it withdraws the announcement and stops. It runs on its own thread.
#[derive(Clone)]
pub struct Mdns {
    inner: Arc<Inner>,
}

struct Inner {
    new_daemon: NewDaemon,
    daemon: Mutex<ServiceDaemon>,
    /// Reports new addresses of this host, among other events.
    monitor: Mutex<Receiver<DaemonEvent>>,
    /// The hashes that identify our mesh. There are several during a CA rotation.
    meshes: Mutex<Vec<String>>,
    /// The addresses that were announced last.
    addresses: Mutex<Vec<Address>>,
    id: NodeId,
    /// The other nodes that have been discovered.
    found: Mutex<Discovered>,
}

struct Discovered {
    events: Receiver<ServiceEvent>,
    /// The addresses of each discovered node, by its full mDNS service name.
    nodes: BTreeMap<String, Vec<Address>>,
}

impl Mdns {
    /// Starts listening for nodes that trust the same CA. This may block for a moment.
    ///
    /// # Errors
    /// [`SeedError::Mdns`]: a thread or socket could not be created.
    pub fn start(credentials: &Credentials) -> Result<Self, SeedError> {
        Self::with_daemon(Box::new(ServiceDaemon::new), &credentials.realms(), credentials.id())
    }

    /// Starts listening through a new daemon. Each of the `realms` identifies our mesh by its name and one CA.
    fn with_daemon(new_daemon: NewDaemon, realms: &[String], id: NodeId) -> Result<Self, SeedError> {
        let daemon = new_daemon().map_err(seed_error)?;
        let events = daemon.browse(SERVICE).map_err(seed_error)?;
        let found = Mutex::new(Discovered { events, nodes: BTreeMap::new() });
        Ok(Self {
            inner: Arc::new(Inner {
                monitor: Mutex::new(daemon.monitor().map_err(seed_error)?),
                daemon: Mutex::new(daemon),
                new_daemon,
                meshes: Mutex::new(hashes(realms)),
                addresses: Mutex::default(),
                id,
                found,
            }),
        })
    }

    /// Replaces the thread if it has died, repeats the announcement in that case, and waits until the thread dies.
    /// A node calls this in a loop for each of its seed sources.
    ///
    /// # Errors
    /// [`SeedError::Mdns`]: a thread or socket could not be created.
    ///
    /// # Cancel safety
    /// This method is cancel safe. The thread keeps running.
    pub async fn run(&self) -> Result<(), SeedError> {
        if self.inner.replace_dead_daemon()? {
            let events = self.inner.browse()?;
            *self.inner.found.lock() = Discovered { events, nodes: BTreeMap::new() };
            self.register()?;
        }
        let daemon = self.inner.daemon.lock().clone();
        while !is_dead(&daemon) {
            tokio::time::sleep(CHECK_EVERY).await;
        }
        Ok(())
    }

    /// Announces that this node can be reached at `addresses`, and replaces the previous announcement. Only
    /// QUIC socket addresses are announced, and only if they have the same port as the first such address. A
    /// wildcard announces all addresses of this host. Without a QUIC socket address, nothing is announced.
    ///
    /// # Errors
    /// [`SeedError::Mdns`]: the daemon is busy or has stopped. The previous announcement stays
    /// valid.
    pub fn announce(&self, addresses: &[Address]) -> Result<(), SeedError> {
        *self.inner.addresses.lock() = addresses.to_vec();
        self.register()
    }

    /// Sends the current announcement.
    fn register(&self) -> Result<(), SeedError> {
        let addresses = self.inner.addresses.lock();
        // Announce only the QUIC addresses. A peer that finds the node also tries the same port over TCP.
        let quic = addresses.iter().filter(|address| matches!(address, Address::Quic { .. }));
        let sockets: Vec<_> = quic.filter_map(Address::socket).collect();
        let Some(port) = sockets.first().map(SocketAddr::port) else { return Ok(()) };
        let ips: Vec<IpAddr> =
            sockets.iter().filter(|socket| socket.port() == port).map(SocketAddr::ip).collect();
        let is_wildcard = ips.iter().any(IpAddr::is_unspecified);
        let announced = if is_wildcard { &[] } else { &ips[..] };
        let name = self.inner.id.to_string();
        let host = format!("{name}.local.");
        let meshes = self.inner.meshes.lock().join(",");
        let properties = [("id", name.as_str()), ("mesh", meshes.as_str())];
        let info =
            ServiceInfo::new(SERVICE, &name, &host, announced, port, &properties[..]).map_err(seed_error)?;
        let info = if is_wildcard { info.enable_addr_auto() } else { info };
        self.inner.daemon.lock().register(info).map_err(seed_error)
    }

    /// Announces and looks for the CAs that `credentials` trust, if they have changed.
    ///
    /// # Errors
    /// [`SeedError::Mdns`]: the daemon is busy or has stopped.
    pub fn renew(&self, credentials: &Credentials) -> Result<(), SeedError> {
        let meshes = hashes(&credentials.realms());
        if std::mem::replace(&mut *self.inner.meshes.lock(), meshes.clone()) == meshes {
            return Ok(());
        }
        // Subscribe again, to receive the announcements that were ignored so far.
        self.inner.found.lock().events = self.inner.browse()?;
        self.register()
    }

    /// The addresses of the other nodes that are announced now.
    pub(super) fn found(&self) -> Result<Vec<Address>, SeedError> {
        // The daemon does not announce fixed addresses on a network that it joins later.
        if self.inner.may_have_joined_a_network() {
            self.register()?;
        }
        let mut found = self.inner.found.lock();
        while let Ok(event) = found.events.try_recv() {
            self.inner.handle(&mut found.nodes, event);
        }
        if found.events.is_disconnected() {
            // Subscribe again, because the daemon drops subscribers that are too slow.
            found.events = self.inner.browse()?;
        }
        Ok(found.nodes.values().flatten().cloned().collect())
    }
}

// === impl Inner ===

impl Inner {
    /// Returns whether the daemon was dead.
    fn replace_dead_daemon(&self) -> Result<bool, SeedError> {
        let mut daemon = self.daemon.lock();
        if !is_dead(&daemon) {
            return Ok(false);
        }
        *daemon = (self.new_daemon)().map_err(seed_error)?;
        *self.monitor.lock() = daemon.monitor().map_err(seed_error)?;
        Ok(true)
    }

    fn browse(&self) -> Result<Receiver<ServiceEvent>, SeedError> {
        self.daemon.lock().browse(SERVICE).map_err(seed_error)
    }

    /// Whether the daemon may have found a new address of this host since the last call.
    fn may_have_joined_a_network(&self) -> bool {
        let monitor = self.monitor.lock();
        let has_lost_events = monitor.is_full();
        monitor.drain().any(|event| matches!(event, DaemonEvent::IpAdd(_))) || has_lost_events
    }

    fn handle(&self, nodes: &mut BTreeMap<String, Vec<Address>>, event: ServiceEvent) {
        match event {
            ServiceEvent::ServiceResolved(service) if self.is_peer(&service) && nodes.len() < NODES_MAX => {
                nodes.insert(service.fullname.clone(), addresses(&service));
            }
            ServiceEvent::ServiceRemoved(_, name) => {
                nodes.remove(&name);
            }
            _ => {}
        }
    }

    /// Whether a service belongs to another node of our mesh.
    fn is_peer(&self, service: &ResolvedService) -> bool {
        let id = service.get_property_val_str("id").and_then(|id| id.parse::<NodeId>().ok());
        let meshes = service.get_property_val_str("mesh").unwrap_or_default();
        meshes.split(',').any(|mesh| self.meshes.lock().iter().any(|own| own == mesh))
            && id.is_some_and(|id| id != self.id)
    }
}

/// The status of a dead daemon is available at once. An error means that the daemon is busy.
fn is_dead(daemon: &ServiceDaemon) -> bool {
    daemon.status().is_ok_and(|status| matches!(status.try_recv(), Ok(DaemonStatus::Shutdown)))
}

fn addresses(service: &ResolvedService) -> Vec<Address> {
    let is_dialable = |ip: &IpAddr| match ip {
        IpAddr::V4(_) => true,
        // Skip link-local addresses. They need an interface, which the announcement does not contain.
        IpAddr::V6(ip) => !ip.is_unicast_link_local(),
    };
    let ips = service.addresses.iter().map(mdns_sd::ScopedIp::to_ip_addr).filter(is_dialable);
    ips.map(|ip| Address::quic(SocketAddr::new(ip, service.port))).collect()
}

fn hashes(realms: &[String]) -> Vec<String> {
    realms.iter().map(|realm| hash(realm)).collect()
}

/// Hashes a realm (the mesh's name and CA), so that observers can distinguish meshes but not learn their
/// names.
fn hash(realm: &str) -> String {
    format!("{:016x}", xxhash_rust::xxh3::xxh3_64(realm.as_bytes()))
}

fn seed_error(error: mdns_sd::Error) -> SeedError {
    SeedError::Mdns(error.into())
}

impl Drop for Inner {
    fn drop(&mut self) {
        // Stop the daemon, which first withdraws our announcement. An error means that it has already
        // stopped.
        let _gone = self.daemon.get_mut().shutdown();
    }
}

impl fmt::Debug for Mdns {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mdns").field("id", &self.inner.id).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
