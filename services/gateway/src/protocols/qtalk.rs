//! Listeners at which qtalk peers call the services of the mesh.
//!
//! [`Gateway::open`](crate::Gateway::open) opens a listener at a [`ListenAddress`]. `docs/protocol/qtalk.md`
//! describes calls, values and streams from a peer's point of view.
//!
//! In reading order: `address` is a listener's address, `session` is one peer, `exchange` is one call, and
//! `streams` handles the streams that follow qtalk's `Continue` response. `arguments` and `values` convert
//! frame contents. `offers`, [`publish`] and `callbacks` are the other direction, in which the mesh calls a
//! peer.

mod address;
mod arguments;
mod callbacks;
mod exchange;
mod offers;
pub mod publish;
mod session;
mod streams;
mod values;

use std::{io, sync::Arc, time::Duration};

use futures_util::{FutureExt as _, StreamExt as _};
use qmesh::limit::Limit;
use qmesh_ingress::{Named, budget::Budget};
use qmesh_qtalk::{Address, Config, ListenOptions, Listener, UpgradeCheck};
use tokio::sync::Mutex;

pub use self::address::{ListenAddress, ListenAddressError};
use self::publish::Publisher;
pub(crate) use self::session::SESSION_BYTES;
#[cfg(feature = "run")]
#[doc(hidden)]
pub use self::values::{frame_of_json, json_of_frame};
use crate::{
    dispatch::{counters::Usage, limits::Limits, shared::Shared},
    http::{certificate::Certificate, origins::Origins},
    protocols::IncomingConnections,
};

/// Maximum unread bytes per session, in addition to 8 KiB per channel. Beyond it, the peer waits. A session
/// may have twice as many channels as `requests_per_connection`.
const SESSION_WINDOW_BYTES_MAX: u32 = 2 << 20;
/// Maximum size of a packet from a peer: half the window of a session's first channel.
const PACKET_BYTES_MAX: u32 = 64 << 10;
/// Time for a peer to read the last responses of its session.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// State shared by the sessions of one listener.
struct ListenerState {
    shared: Arc<Shared>,
    certificate: Arc<Certificate>,
    publisher: Publisher,
    settings: ListenAddress,
    /// The identity of peers without credentials, if the listener's address sets one with `as=NAME`.
    without_proof: Option<Named>,
    /// Counts this listener's open sessions.
    sessions: Usage,
    /// This listener's part of the node's memory budget, for frames from peers.
    frame_budget: Budget,
}

/// Opens a listener, and updates `settings` with the bound port.
pub(crate) async fn bind(
    settings: &mut ListenAddress,
    shared: Arc<Shared>,
    certificate: Arc<Certificate>,
    origins: Arc<Origins>,
    publisher: Publisher,
) -> io::Result<IncomingConnections> {
    let without_proof =
        shared.port_default_identity(settings.peer_name.as_deref(), settings.address.is_loopback())?;
    if !settings.carries_proof() && without_proof.is_none() && shared.callers.name(None, None).is_err() {
        let text = "no peer could authenticate, because this transport carries no credentials: \
                    name peers with `?as=NAME` or `Callers::without_proof`";
        return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
    }
    let options = ListenOptions {
        config: config(&shared.limits),
        certificate: None,
        check_upgrade: Some(check_origin(&shared, origins)),
    };
    let listener = Listener::bind(&settings.address, options).await?;
    settings.address = listener.address().clone();
    let sessions = Usage::default();
    let frame_budget = shared.memory.budget.part(shared.limits.bodies_bytes_max);
    let frame_budget = frame_budget.reported_as(shared.node.limiter(Limit::GatewayBodiesMib));
    let listener_state = ListenerState {
        shared,
        certificate,
        publisher,
        settings: settings.clone(),
        without_proof,
        sessions,
        frame_budget,
    };
    let next = |listener: Arc<Mutex<Listener>>, listener_state: Arc<ListenerState>| async move {
        let incoming = listener.lock().await.accept().await?;
        // QUIC sessions close with their listener, so keep it alive while they drain.
        let quic_listener =
            matches!(listener_state.settings.address, Address::Quic(_)).then(|| Arc::clone(&listener));
        let served = session::serve(Arc::clone(&listener_state), incoming).map(move |()| drop(quic_listener));
        Some(served.boxed())
    };
    let listener = Arc::new(Mutex::new(listener));
    let listener_state = Arc::new(listener_state);
    Ok(qmesh_ingress::accept::repeat(move || next(Arc::clone(&listener), Arc::clone(&listener_state)))
        .boxed())
}

fn config(limits: &Limits) -> Config {
    let mut config = Config::default();
    // Allow twice as many channels as calls, because a call beyond the limit still needs a channel to receive
    // its error.
    config.channels_max = (limits.requests_per_connection as usize).saturating_mul(2);
    config.accept_queue_max = config.channels_max;
    (config.shared_window_bytes, config.packet_bytes_max) = (SESSION_WINDOW_BYTES_MAX, PACKET_BYTES_MAX);
    (config.stall_timeout, config.close_timeout) = (limits.idle_time, CLOSE_TIMEOUT);
    config
}

/// Blocks cross-site requests, as the HTTP port does.
fn check_origin(shared: &Arc<Shared>, origins: Arc<Origins>) -> UpgradeCheck {
    let shared = Arc::clone(shared);
    Arc::new(move |request, is_plaintext| {
        let checked = origins.check(request, is_plaintext);
        checked
            .map(drop)
            .map_err(|status| status.text)
            .inspect_err(|_| shared.counters.count_refused_request())
    })
}

impl ListenAddress {
    /// Whether a peer can present a certificate or a token at this address.
    pub(crate) const fn carries_proof(&self) -> bool {
        !matches!(self.address, Address::Tcp(_) | Address::Unix(_) | Address::Stdio)
    }
}
