//! Tracks the blocked paths to a peer, with the reason and the retry time of each. A *path* is a kind of
//! transport. Cheaper paths are preferred: for example, QUIC is cheaper than TCP.

use std::{collections::BTreeMap, time::Duration};

use qmesh_transport::{Address, Backoff};
use tokio::time::Instant;

use crate::{
    node::peers::{attempts::FailedAddress, dial::DialProblem},
    wire::path_kind::PathKind,
};

/// Backoff for a blocked path. The first delay is for a path that has not failed yet.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30)).jitter_percent(25);
/// A session that lasts longer than this shows that its path works.
const STABLE_AFTER: Duration = Duration::from_mins(1);

/// The paths to one peer that failed recently.
#[derive(Debug, Default)]
pub(crate) struct Paths(BTreeMap<PathKind, Blocked>);

#[derive(Debug)]
struct Blocked {
    why: String,
    /// Consecutive failed attempts.
    attempts: u32,
    backoff_until: Instant,
}

/// An attempt to get a session on a cheaper path.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Attempt {
    pub(crate) at: Instant,
    pub(crate) addresses: Vec<Address>,
}

impl Paths {
    /// Returns the addresses in dial order: cheapest path first, blocked paths last. The address at which a
    /// node offers to relay is omitted, because it does not lead to that node.
    pub(crate) fn order(&self, addresses: &[Address], now: Instant) -> Vec<Address> {
        let mut ordered = addresses.to_vec();
        ordered.retain(|address| PathKind::of(address) != PathKind::Relay);
        let is_backed_off = |kind| self.0.get(&kind).is_some_and(|blocked| blocked.backoff_until > now);
        ordered.sort_by_key(|address| {
            let kind = PathKind::of(address);
            (is_backed_off(kind), kind)
        });
        ordered
    }

    /// Records the paths that failed while the path `used` succeeded. If all paths fail, the peer is down and
    /// no path is at fault.
    pub(crate) fn record_failed_dials(
        &mut self,
        used: PathKind,
        failed: &[FailedAddress<DialProblem>],
        now: Instant,
        random: u64,
    ) {
        for FailedAddress { address, error } in failed {
            let kind = PathKind::of(address);
            if kind < used {
                let why =
                    error.as_ref().map_or_else(|| format!("{address}: no answer yet"), ToString::to_string);
                self.back_off(kind, why, now, random);
            }
        }
    }

    /// Records the loss of a session on the path `used`. If the session was short-lived and that path was
    /// blocked before, the path's backoff starts again.
    pub(crate) fn record_lost_session(
        &mut self,
        used: PathKind,
        age: Duration,
        why: &str,
        now: Instant,
        random: u64,
    ) {
        if age >= STABLE_AFTER {
            self.0.remove(&used);
        } else if self.0.contains_key(&used) {
            self.back_off(used, why.to_owned(), now, random);
        }
    }

    /// Starts the backoff of a failed path.
    pub(crate) fn back_off(&mut self, kind: PathKind, why: String, now: Instant, random: u64) {
        let attempts = self.0.get(&kind).map_or(0, |blocked| blocked.attempts) + 1;
        self.0.insert(kind, Blocked { why, attempts, backoff_until: now + BACKOFF.delay(attempts, random) });
    }

    /// Returns the time and addresses of the next attempt on a cheaper path than `current`, if there is one.
    /// `since` is the start of the current session.
    pub(crate) fn next_attempt(
        &self,
        current: PathKind,
        addresses: &[Address],
        since: Instant,
    ) -> Option<Attempt> {
        let due = |kind| {
            self.0
                .get(&kind)
                .map_or_else(|| since + BACKOFF.without_jitter(0), |blocked| blocked.backoff_until)
        };
        let cheaper: Vec<_> = addresses.iter().filter(|address| PathKind::of(address) < current).collect();
        let at = cheaper.iter().map(|address| due(PathKind::of(address))).min()?;
        let is_due = |address: &&&Address| due(PathKind::of(address)) <= at;
        let mut addresses: Vec<_> =
            cheaper.iter().filter(is_due).map(|address| Address::clone(address)).collect();
        addresses.sort_by_key(PathKind::of);
        Some(Attempt { at, addresses })
    }

    /// Returns why each path cheaper than `current` is not in use, keyed by path name.
    pub(crate) fn blocked_cheaper_paths(&self, current: PathKind) -> BTreeMap<String, String> {
        let cheaper = self.0.iter().filter(|(kind, _)| **kind < current);
        cheaper.map(|(kind, blocked)| (kind.name().to_owned(), blocked.why.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(texts: &[&str]) -> Vec<Address> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    fn failed(address: &str) -> Vec<FailedAddress<DialProblem>> {
        let error = Some(DialProblem::Silent(format!("{address}: no answer")));
        vec![FailedAddress { address: address.parse().unwrap(), error }]
    }

    #[tokio::test(start_paused = true)]
    async fn a_blocked_path_is_dialled_last_until_its_backoff_expires() {
        let (mut paths, start) = (Paths::default(), Instant::now());
        let announced = addresses(&["tcp://a:1", "quic://a:1", "quic://b:1"]);
        assert_eq!(paths.order(&announced, start), addresses(&["quic://a:1", "quic://b:1", "tcp://a:1"]));
        paths.record_failed_dials(PathKind::Tcp, &failed("quic://a:1"), start, u64::MAX);
        assert_eq!(paths.order(&announced, start), addresses(&["tcp://a:1", "quic://a:1", "quic://b:1"]));
        assert_eq!(paths.blocked_cheaper_paths(PathKind::Tcp)["quic"], "quic://a:1: no answer");
        let attempt = paths.next_attempt(PathKind::Tcp, &announced, start).unwrap();
        assert_eq!(attempt.addresses, addresses(&["quic://a:1", "quic://b:1"]));
        assert_eq!(paths.order(&announced, attempt.at)[0], announced[1]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_backoff_grows_to_30_seconds() {
        let (mut paths, mut now) = (Paths::default(), Instant::now());
        let announced = addresses(&["quic://a:1", "tcp://a:1"]);
        let mut backoffs = Vec::new();
        for _ in 0..70 {
            paths.record_failed_dials(PathKind::Tcp, &failed("quic://a:1"), now, u64::MAX);
            let next = paths.next_attempt(PathKind::Tcp, &announced, now).unwrap().at;
            backoffs.push((next - now).as_secs());
            now = next;
        }
        assert_eq!((&backoffs[..6], backoffs[69]), (&[2, 4, 8, 16, 30, 30][..], 30));
    }

    #[tokio::test(start_paused = true)]
    async fn no_upgrade_is_attempted_while_the_cheapest_path_is_in_use() {
        let (paths, now) = (Paths::default(), Instant::now());
        let announced = addresses(&["quic://a:1", "tcp://a:1"]);
        assert_eq!(paths.next_attempt(PathKind::Quic, &announced, now), None);
        assert!(paths.next_attempt(PathKind::Tcp, &announced, now).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_flapping_path_is_backed_off() {
        let (mut paths, now) = (Paths::default(), Instant::now());
        let announced = addresses(&["quic://a:1", "tcp://a:1"]);
        paths.record_lost_session(PathKind::Quic, Duration::from_secs(3), "silent", now, u64::MAX);
        assert_eq!(paths.order(&announced, now)[0], announced[0], "one lost session does not block the path");
        paths.record_failed_dials(PathKind::Tcp, &failed("quic://a:1"), now, u64::MAX);
        let later = now + Duration::from_secs(5);
        paths.record_lost_session(PathKind::Quic, Duration::from_secs(3), "silent", later, u64::MAX);
        assert_eq!(paths.order(&announced, later)[0], announced[1]);
        paths.record_lost_session(PathKind::Quic, STABLE_AFTER, "silent", later, u64::MAX);
        assert_eq!(paths.order(&announced, later)[0], announced[0]);
    }
}
