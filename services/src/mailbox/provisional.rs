//! An instance that withdraws in favour of another one while it is unused, as that of `qmesh dev` does.
//!
//! The other instance may have another kind of store, or other owners. The decision falls once, before the two
//! exchange their member lists, so that no instance ever depends on one that withdraws.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::mailbox::MailboxError;

/// How long an unused provisional instance holds its first calls. A script may have just started the instance
/// that they are meant for.
const FIRST_USE_DELAY: Duration = Duration::from_secs(2);
/// The same for calls that it would refuse. It is almost the time for which a client waits for an instance.
const FIRST_REFUSAL_DELAY: Duration = Duration::from_secs(8);
/// Time in which the successor learns that the provisional instance has left the directory. Until then, it might
/// send a caller back.
const REDIRECT_DELAY: Duration = Duration::from_millis(200);

/// The fate of a [provisional](super::MailboxService::provisional) instance.
#[derive(Clone, Debug, Default)]
pub struct Provisional(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    first_use: OnceLock<Instant>,
    /// Set when another instance appears: its node, or `None` if this instance stays.
    successor: OnceLock<Option<String>>,
    withdrawn: CancellationToken,
}

impl Provisional {
    /// Resolves when the instance has withdrawn. Its node should then stop the service.
    pub async fn withdrawn(&self) {
        self.0.withdrawn.cancelled().await;
    }

    /// The node in whose favour the instance has withdrawn, if it has.
    #[must_use]
    pub fn successor(&self) -> Option<&str> {
        self.0.successor.get()?.as_deref()
    }

    /// Takes the decision, unless an earlier instance has caused it.
    pub(super) fn on_other_instance(&self, node: &str, is_unused: bool) {
        if self.0.successor.get_or_init(|| is_unused.then(|| node.to_owned())).is_some() {
            self.0.withdrawn.cancel();
        }
    }

    /// Waits until a call may run at the unused instance, or returns its redirect.
    pub(super) async fn admit(&self, would_refuse: bool) -> Result<(), MailboxError> {
        let delay = if would_refuse { FIRST_REFUSAL_DELAY } else { FIRST_USE_DELAY };
        let opens_at = *self.0.first_use.get_or_init(Instant::now) + delay;
        if Instant::now() < opens_at {
            let _withdrawn_or_due = timeout_at(opens_at, self.withdrawn()).await;
        }
        let Some(successor) = self.successor() else { return Ok(()) };
        sleep(REDIRECT_DELAY).await;
        Err(MailboxError::Elsewhere(successor.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_first_use_waits() {
        let provisional = Provisional::default();
        let start = Instant::now();
        for _call in 0..2 {
            provisional.admit(false).await.unwrap();
            assert_eq!(start.elapsed(), FIRST_USE_DELAY);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_instance_that_starts_soon_after_the_first_call_gets_it() {
        for (would_refuse, seconds) in [(false, 1), (true, 7)] {
            let provisional = Provisional::default();
            let start_another = async {
                sleep(Duration::from_secs(seconds)).await;
                provisional.on_other_instance("post", true);
            };
            let (held, ()) = tokio::join!(provisional.admit(would_refuse), start_another);
            assert_eq!(held, Err(MailboxError::Elsewhere("post".to_owned())));
        }
    }

    #[test]
    fn an_instance_that_has_stayed_never_withdraws() {
        let provisional = Provisional::default();
        provisional.on_other_instance("post", false);
        provisional.on_other_instance("post", true);
        assert_eq!(provisional.successor(), None);
    }
}
