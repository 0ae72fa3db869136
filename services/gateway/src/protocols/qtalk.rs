//! Listeners at which qtalk peers call the services of the mesh.
//!
//! [`Gateway::open`](crate::Gateway::open) opens a listener at a [`ListenAddress`]. The page `docs/protocol/qtalk.md` says how
//! calls, values and streams look to a peer.
//!
//! In reading order: `address` is where a listener is, `session` is one peer, `exchange` is one call, and `streams`
//! is what follows `Continue`. `arguments` and `values` convert what the frames hold. `offers`,
//! [`publish`] and `callbacks` are the other direction, in which the mesh calls a peer.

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

use futures_util::{FutureExt as _, StreamExt as _, stream};
use qmesh_ingress::Named;
use qmesh_qtalk::{Address, Config, ListenOptions, Listener, Room, UpgradeCheck};
use tokio::sync::Mutex;

pub use self::address::{ListenAddress, ListenAddressError};
use self::publish::Publisher;
#[cfg(feature = "run")]
#[doc(hidden)]
pub use self::values::{frame_of_json, json_of_frame};
use crate::{
    dispatch::{counters::Level, limits::Limits, shared::Shared},
    http::{certificate::Certificate, origins::Origins},
    protocols::Arrivals,
};

/// Maximum unread bytes per session, in addition to 8 KiB per channel. Beyond it, the peer waits. A session
/// may have twice as many channels as `requests_per_connection`.
const SESSION_WINDOW_BYTES_MAX: u32 = 2 << 20;
/// How long a peer has to read the last answers of its session.
const FAREWELL_MAX: Duration = Duration::from_secs(2);

/// What the sessions of one listener share.
struct Listening {
    shared: Arc<Shared>,
    certificate: Arc<Certificate>,
    publisher: Publisher,
    settings: ListenAddress,
    /// The name of peers without proof, if the listener has a rule of its own.
    without_proof: Option<Named>,
    sessions: Level,
    /// Bounds the large frames that peers send.
    room: Room,
}

/// Opens a listener, and writes into `settings` the port that the system has chosen.
pub(crate) async fn bind(
    settings: &mut ListenAddress,
    shared: Arc<Shared>,
    certificate: Arc<Certificate>,
    origins: Arc<Origins>,
    publisher: Publisher,
) -> io::Result<Arrivals> {
    let without_proof = shared.port_rule(settings.peer_name.as_deref(), settings.address.is_loopback())?;
    if !settings.carries_proof() && without_proof.is_none() && shared.callers.name(None, None).is_err() {
        let text = "nobody could get in, since peers show no proof there: name them by `?as=NAME` or `Callers::without_proof`";
        return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
    }
    let options = ListenOptions {
        config: config(&shared.limits),
        certificate: None,
        check_upgrade: Some(check_origin(&shared, origins)),
    };
    let listener = Listener::bind(&settings.address, options).await?;
    settings.address = listener.address().clone();
    let (sessions, room) = (Level::default(), Room::new(shared.limits.bodies_bytes_max));
    let listening = Listening {
        shared,
        certificate,
        publisher,
        settings: settings.clone(),
        without_proof,
        sessions,
        room,
    };
    let next = |(listener, listening): (Arc<Mutex<Listener>>, Arc<Listening>)| async move {
        let arrival = listener.lock().await.accept().await?;
        // The sessions of QUIC end with their listener, and a drain has to let them finish.
        let kept = matches!(listening.settings.address, Address::Quic(_)).then(|| Arc::clone(&listener));
        let served = session::serve(Arc::clone(&listening), arrival).map(move |()| drop(kept));
        Some((served.boxed(), (listener, listening)))
    };
    Ok(stream::unfold((Arc::new(Mutex::new(listener)), Arc::new(listening)), next).boxed())
}

fn config(limits: &Limits) -> Config {
    let mut config = Config::default();
    // A call that is one too many needs a channel to hear why.
    config.channels_max = (limits.requests_per_connection as usize).saturating_mul(2);
    config.accept_queue_max = config.channels_max;
    config.shared_window_bytes = SESSION_WINDOW_BYTES_MAX;
    (config.stall_timeout, config.close_timeout) = (limits.idle_time, FAREWELL_MAX);
    config
}

/// Keeps the pages of other sites out, as the port for HTTP does.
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
    /// Whether a peer can show a certificate or a token at this address.
    pub(crate) const fn carries_proof(&self) -> bool {
        !matches!(self.address, Address::Tcp(_) | Address::Unix(_) | Address::Stdio)
    }
}
