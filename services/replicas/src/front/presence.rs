//! `replica.Presence`: presence for external clients.
//!
//! A browser session outlives its connection, and browsers throttle the timers of hidden tabs. So a holder proves
//! that it lives by responding to this service's pings.

use std::time::Duration;

use qmesh::{Context, Describe, Receiver, Sender, Server};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::{Instant, interval, sleep_until};

use super::{
    status,
    watching::{self, Notice},
};
use crate::{
    access::Origin,
    census::Kind,
    error::Error,
    presence::{self, Membership},
    replica::remote::Remote,
};

const SERVICE: &str = "replica.Presence";
/// The time between the pings to an external holder of a member.
const HOLDER_PING_INTERVAL: Duration = Duration::from_secs(2);
/// An external holder's member is removed after this time without a renewal.
const HOLDER_LEASE: Duration = Duration::from_secs(7);

/// Who is online. `name` selects the presence.
#[qmesh::service(name = "replica.Presence")]
pub trait Presence {
    /// Holds a member for as long as the caller responds to each item with a renewal. A later call with the same
    /// `holder`, a random string, takes the member over without a departure.
    #[expect(clippy::too_many_arguments, reason = "these are the fields of the request")]
    async fn join(
        &self,
        cx: &Context,
        name: String,
        holder: String,
        key: String,
        value: Value,
        renewals: Receiver<Renewal>,
    ) -> Result<Receiver<u32>, Error>;

    /// Streams a snapshot, and then every change. A notice's key is a member's id, and its value has the member's
    /// `key`, `caller` and `value`.
    async fn watch(&self, cx: &Context, name: String) -> Result<Receiver<Notice>, Error>;
}

/// A holder's sign of life.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Describe)]
pub struct Renewal {
    /// The member's current value.
    pub value: Value,
}

pub(crate) struct Front;

pub(crate) fn server() -> Server<PresenceContract, Front> {
    PresenceServer::new(|| Front).version(qmesh_ingress::BUILT_IN_VERSION)
}

impl Presence for Front {
    async fn join(
        &self,
        cx: &Context,
        name: String,
        holder: String,
        key: String,
        value: Value,
        renewals: Receiver<Renewal>,
    ) -> Result<Receiver<u32>, Error> {
        let (remote, origin) =
            (Remote::new(cx.node_ref(), Kind::Presence, &name)?, Origin::of(cx, SERVICE, "join"));
        let room = presence::Presence::new(watching::open(remote.clone(), &origin).await?);
        let held = room.hold(origin.caller(), &holder, &key, &value);
        let membership = held.inspect_err(|error| status::set_for_limit(cx, error, 413))?.visible().await?;
        let ((pings, receiver), draining) = (cx.stream(1), cx.draining());
        cx.spawn_named("members", async move {
            let ended = tokio::select! {
                biased;
                // Leave the member to the node's lease, so that its holder can take it over through another node.
                () = draining => {
                    drop(pings);
                    return std::future::pending().await;
                }
                ended = renew(&membership, renewals, &pings) => ended,
                Err(error) = Box::pin(watching::keep_checking(&remote, &origin)) => Err(error),
            };
            match ended {
                Ok(()) => pings.finish(),
                Err(error) => pings.fail(error.into()),
            }
        });
        Ok(receiver)
    }

    async fn watch(&self, cx: &Context, name: String) -> Result<Receiver<Notice>, Error> {
        watching::watch(
            cx,
            Remote::new(cx.node_ref(), Kind::Presence, &name)?,
            Origin::of(cx, SERVICE, "watch"),
        )
        .await
    }
}

async fn renew(
    membership: &Membership<Value>,
    mut renewals: Receiver<Renewal>,
    pings: &Sender<u32>,
) -> Result<(), Error> {
    let (mut ticks, mut deadline, mut count) =
        (interval(HOLDER_PING_INTERVAL), Instant::now() + HOLDER_LEASE, 0_u32);
    loop {
        tokio::select! {
            biased;
            renewal = renewals.recv() => {
                let Some(Renewal { value }) = renewal? else { return Ok(()) };
                membership.update(&value)?;
                deadline = Instant::now() + HOLDER_LEASE;
            }
            () = sleep_until(deadline) => return Err(Error::Unavailable("the member was not renewed".to_owned())),
            _ = ticks.tick() => {
                count = count.wrapping_add(1);
                // A full stream already has a ping.
                drop(pings.try_send(count));
            }
            () = pings.closed() => return Ok(()),
        }
    }
}
