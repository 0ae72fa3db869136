//! Sources of seeds: the addresses to dial before gossip has discovered any node.
//!
//! A source returns addresses, not ids; the handshake reveals the id. Sources are polled for as long as the
//! node runs, so that a partitioned mesh can heal.

#[cfg(feature = "dns")]
mod dns;
mod files;
#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) mod fuzzing;
#[cfg(feature = "mdns")]
mod mdns;
mod system_dns;

use std::{io, net::SocketAddr, path::PathBuf};

use qmesh_transport::Address;

#[cfg(feature = "mdns")]
pub use self::mdns::Mdns;

pub use self::files::read_address_file;

/// A source of node addresses.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum SeedSource {
    /// A fixed list.
    Addresses(Vec<Address>),
    /// All A and AAAA records of a host name. The name is looked up again each time.
    ///
    /// Without the feature `dns`, the system's resolver is used: `server` must be `None`, and a name without
    /// addresses is an error. macOS and Windows also use that resolver, unless `server` is set.
    Dns {
        /// The host name. Search domains are not applied to a name that ends in a dot.
        host: String,
        /// The port of all nodes behind the name.
        port: u16,
        /// The DNS server to query, over UDP. Defaults to the system's configuration.
        server: Option<SocketAddr>,
    },
    /// The nodes that announce themselves in the local network. Needs the feature `mdns`.
    #[cfg(feature = "mdns")]
    Mdns(Mdns),
    /// The nodes on this host (`<data directory>/nodes/<name>/address`, one URL per line), and the nodes that
    /// the host contacted when it joined the mesh (`<data directory>/seeds`).
    Files(PathBuf),
}

/// An error resolving a seed source. It is safe to retry later.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SeedError {
    /// The system's DNS configuration is unusable, or no server answered.
    #[error("cannot resolve {host}: {source}")]
    Dns {
        /// The host name.
        host: String,
        /// The error of the resolver.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// Multicast DNS does not work on this host.
    #[error("multicast DNS: {0}")]
    Mdns(Box<dyn std::error::Error + Send + Sync>),
    /// The data directory exists but cannot be read.
    #[error("cannot read {path}: {source}")]
    Files {
        /// The path that could not be read.
        path: PathBuf,
        /// The reason.
        source: io::Error,
    },
}

impl SeedSource {
    /// Checks that this program can use the source.
    ///
    /// # Errors
    /// The source names a DNS server, and the program lacks the feature `dns`.
    pub fn validate(&self) -> Result<(), SeedError> {
        match self {
            Self::Dns { host, server: Some(_), .. } if !cfg!(feature = "dns") => Err(SeedError::Dns {
                host: host.clone(),
                source: "querying a specific DNS server needs the feature `dns` of qmesh".into(),
            }),
            _ => Ok(()),
        }
    }

    /// Returns the source's current addresses, sorted and without duplicates. This node's own address may be
    /// among them.
    ///
    /// # Errors
    /// [`SeedError`]. A source that works but has no nodes returns an empty list.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn resolve(&self) -> Result<Vec<Address>, SeedError> {
        self.validate()?;
        let mut addresses = match self {
            Self::Addresses(addresses) => addresses.clone(),
            #[cfg(feature = "dns")]
            Self::Dns { host, port, server } => dns::resolve(host, *port, *server).await?,
            #[cfg(not(feature = "dns"))]
            Self::Dns { host, port, .. } => system_dns::resolve(host, *port).await?,
            #[cfg(feature = "mdns")]
            Self::Mdns(mdns) => mdns.found()?,
            Self::Files(data) => files::read(data.clone()).await?,
        };
        addresses.sort_unstable();
        addresses.dedup();
        Ok(addresses)
    }

    /// Returns whether the source exists. This is false only for a host name that DNS reports as nonexistent
    /// (NXDOMAIN); a name without addresses still exists. Without the feature `dns`, it is always true.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    #[cfg_attr(
        not(feature = "dns"),
        expect(clippy::unused_async, reason = "only that feature sends a query")
    )]
    pub async fn is_known(&self) -> bool {
        match self {
            #[cfg(feature = "dns")]
            Self::Dns { host, server, .. } => dns::exists(host, *server).await,
            _ => true,
        }
    }
}

#[cfg(test)]
mod tests;
