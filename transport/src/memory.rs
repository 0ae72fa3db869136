//! In-process sessions over simulated links, whose delay, bandwidth, loss and partitions a test controls.
//!
//! Each [`MemoryNetwork`] is independent: a name in one network is unknown in another. Messages are encoded
//! and decoded as on a real network, and certificates are verified by the same code. All timing uses tokio's
//! clock, so tests can pause it. A network whose links have no delay runs no task and no timer.

mod binding;
mod bottleneck;
mod bound;
mod config;
mod endpoint;
mod frame;
#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) mod fuzzing;
mod handshake;
mod network;
mod session;
mod shared;

use std::{num::NonZeroU64, sync::Arc};

use self::{
    binding::NameId,
    bound::BoundEndpoint,
    network::{Direction, Network},
    shared::Shared,
};
pub use self::{
    config::{Link, MemoryConfig},
    endpoint::MemoryEndpoint,
};
use crate::{Address, BindError, Credentials};

/// A simulated network of named endpoints in this process. Cheap to clone; clones share the same network.
///
/// Links and partitions are configured between names, which need not be bound yet. All endpoints of a network
/// must use the same tokio runtime.
#[derive(Clone, Debug)]
pub struct MemoryNetwork(Shared);

impl MemoryNetwork {
    /// Creates a network with the default [`MemoryConfig`]. `seed` determines the random jitter and loss of
    /// its links.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(Shared::new(Network::new(seed, MemoryConfig::default())))
    }

    /// Creates a network with the given settings.
    ///
    /// # Errors
    /// [`BindError::Config`] if a setting is invalid.
    pub fn with_config(seed: u64, config: MemoryConfig) -> Result<Self, BindError> {
        config.validate()?;
        Ok(Self(Shared::new(Network::new(seed, config))))
    }

    /// Binds `name` to the owner of `credentials`.
    ///
    /// # Errors
    /// [`BindError::Taken`] while another endpoint uses the name.
    pub fn bind(&self, name: &str, credentials: Credentials) -> Result<MemoryEndpoint, BindError> {
        let bound = self.0.update_with_time(|network, now| network.bind(name, credentials.id(), now));
        let binding = bound.ok_or_else(|| BindError::Taken(Address::memory(name)))?;
        let (shared, credentials) = (self.0.clone(), credentials.into());
        Ok(MemoryEndpoint(Arc::new(BoundEndpoint { shared, name: name.to_owned(), binding, credentials })))
    }

    /// Terminates an endpoint and all of its sessions abruptly, like a killed process. Its peers notice after
    /// their idle timeout ([`SessionClosed::Silent`](crate::SessionClosed::Silent)), or when the same key
    /// binds the name again ([`SessionClosed::Restarted`](crate::SessionClosed::Restarted)). The name is
    /// released immediately. An unknown name is ignored.
    pub fn crash(&self, name: &str) {
        let removed = self.0.update_with_time(|network, now| network.crash(name, now));
        drop(removed);
        self.0.incoming().notify_waiters();
    }

    /// Pauses an endpoint, like a suspended process. It sends nothing, its own side of each session does not
    /// time out, and data from its peers is queued. Healing links does not end the pause; a
    /// [crash](Self::crash) does.
    pub fn pause(&self, name: &str) {
        self.0.update_with_time(|network, now| network.pause(name, now));
    }

    /// Resumes a [paused](Self::pause) endpoint.
    pub fn resume(&self, name: &str) {
        self.0.update_with_time(|network, now| network.resume(name, now));
    }

    /// Sets both directions between `a` and `b` to `link`, from the next frame on.
    pub fn set_link(&self, a: &str, b: &str, link: Link) {
        self.set_link_one_way(a, b, link);
        self.set_link_one_way(b, a, link);
    }

    /// Sets one direction to `link`, from the next frame on.
    pub fn set_link_one_way(&self, from: &str, to: &str, link: Link) {
        self.0.update(|network| {
            let direction = network.direction(from, to);
            network.set_link(direction, link);
        });
    }

    /// Sets the link for all directions that were not set individually.
    pub fn set_default_link(&self, link: Link) {
        self.0.update(|network| network.set_default_link(link));
    }

    /// Limits each direction between `a` and `b` to `bytes_per_second`, from the next frame on. `None`
    /// removes the limit. The link queues 20 ms of traffic; further bytes stay in their channels, and are
    /// sent by priority.
    pub fn set_bandwidth(&self, a: &str, b: &str, bytes_per_second: Option<NonZeroU64>) {
        self.0.update_with_time(|network, now| {
            let direction = network.direction(a, b);
            network.set_bandwidth(direction, bytes_per_second, now);
            network.set_bandwidth(direction.reversed(), bytes_per_second, now);
        });
    }

    /// Partitions `a` from `b` in both directions. No frames pass, and neither side is notified. Sessions
    /// close with [`Silent`](crate::SessionClosed::Silent) after the idle timeout, unless the link is healed
    /// first.
    #[doc(alias = "partition")]
    pub fn cut(&self, a: &str, b: &str) {
        self.0.update_with_time(|network, now| {
            let direction = network.direction(a, b);
            network.cut([direction, direction.reversed()], now);
        });
    }

    /// Partitions the link in one direction only.
    pub fn cut_one_way(&self, from: &str, to: &str) {
        self.0.update_with_time(|network, now| {
            let direction = network.direction(from, to);
            network.cut([direction], now);
        });
    }

    /// Heals both directions between `a` and `b`. Sessions that are still open then receive the frames that
    /// were held back.
    pub fn heal(&self, a: &str, b: &str) {
        self.0.update_with_time(|network, now| {
            let direction = network.direction(a, b);
            network.heal(&[direction, direction.reversed()], now);
        });
    }

    /// Partitions the groups from each other. Links within a group, and links to names that are in no group,
    /// are unchanged.
    pub fn isolate(&self, groups: &[&[&str]]) {
        self.0.update_with_time(|network, now| {
            let groups: Vec<Vec<NameId>> =
                groups.iter().map(|group| group.iter().map(|name| network.name_id(name)).collect()).collect();
            let between = |a: usize, b: usize| {
                let (a, b) = (&groups[a], &groups[b]);
                a.iter().flat_map(move |from| b.iter().map(move |to| Direction { from: *from, to: *to }))
            };
            let pairs = (0..groups.len())
                .flat_map(|a| (0..groups.len()).map(move |b| (a, b)))
                .filter(|(a, b)| a != b);
            network.cut(pairs.flat_map(|(a, b)| between(a, b)), now);
        });
    }

    /// Heals all partitions.
    pub fn heal_all(&self) {
        self.0.update_with_time(Network::heal_all);
    }
}
