//! Finds what went wrong in a history. Sans-I/O.

use std::{cmp::Reverse, time::Duration};

use super::{BacklogRow, BusyKey, CallRow, History, Incident, MarkKind, key_phrase};
use crate::{report::findings::count, time::duration::HumanDuration};

/// A backlog is an incident if it has this many items, and the oldest has waited for [`BACKLOG_MS_MIN`].
const BACKLOG_DEPTH_MIN: u64 = 10;
/// The least wait of a backlog that is an incident.
const BACKLOG_MS_MIN: u64 = 1000;
/// Maximum hot keys of one service that are incidents. A slow store makes all keys hot.
const HOT_KEYS_MAX: usize = 3;

/// Returns one incident for each kind and subject, latest first.
pub(super) fn find(history: &History) -> Vec<Incident> {
    let mut found = Vec::new();
    add_marks(history, &mut found);
    for key in &history.keys {
        if found.iter().filter(|other| other.service == key.service).count() < HOT_KEYS_MAX {
            found.extend(hot_key(key));
        }
    }
    found.extend(history.backlogs.iter().filter_map(|row| backlog(history, row)));
    found.extend(history.rows.iter().filter_map(|row| errors(history, row)));
    found.extend(history.rows.iter().filter_map(|row| slow(history, row)));
    for incident in &mut found {
        incident.to_unix_ms = incident.to_unix_ms.min(history.to_unix_ms);
    }
    // Within one step, causes stay ahead of their effects.
    found.sort_by_key(|incident| Reverse(incident.to_unix_ms.div_ceil(history.step_ms)));
    found
}

fn add_marks(history: &History, found: &mut Vec<Incident>) {
    for (at, mark) in history.marks.iter().enumerate() {
        let kind = match mark.kind {
            MarkKind::Died => "died",
            MarkKind::ServiceFailed => "service_failed",
            _ => continue,
        };
        let mut alike =
            history.marks.iter().enumerate().filter(|(_, it)| it.kind == mark.kind && it.node == mark.node);
        let Some((_, first)) = alike.clone().next() else { continue };
        let times = alike.clone().count();
        if alike.next_back().is_some_and(|(last, _)| last == at) {
            found.push(Incident {
                kind,
                service: String::new(),
                subject: mark.node.clone(),
                text: if times == 1 { mark.text.clone() } else { format!("{} ({times} times)", mark.text) },
                from_unix_ms: first.unix_ms,
                to_unix_ms: mark.unix_ms,
            });
        }
    }
}

fn hot_key(
    BusyKey { service, key, wait_ms, hot_from_unix_ms, hot_to_unix_ms, .. }: &BusyKey,
) -> Option<Incident> {
    let wait = HumanDuration(Duration::from_millis(*wait_ms));
    Some(Incident {
        kind: "hot_key",
        service: service.clone(),
        subject: key.clone().unwrap_or_default(),
        text: format!("{} of {service} was hot: its calls waited up to {wait}", key_phrase(key.as_deref())),
        from_unix_ms: (*hot_from_unix_ms)?,
        to_unix_ms: (*hot_to_unix_ms)?,
    })
}

fn backlog(history: &History, BacklogRow { service, queue, points }: &BacklogRow) -> Option<Incident> {
    let long =
        points.iter().filter(|point| point.depth >= BACKLOG_DEPTH_MIN && point.oldest_ms >= BACKLOG_MS_MIN);
    let long: Vec<_> = long.collect();
    let depth = long.iter().map(|point| point.depth).max()?;
    let oldest = HumanDuration(Duration::from_millis(long.iter().map(|point| point.oldest_ms).max()?));
    let (name, noun) = if queue.is_empty() { (service, "call") } else { (queue, "message") };
    Some(Incident {
        kind: "backlog",
        service: service.clone(),
        subject: queue.clone(),
        text: format!("{name} had a backlog of {}, which waited up to {oldest}", count(depth, noun)),
        from_unix_ms: long.first()?.unix_ms,
        to_unix_ms: long.last()?.unix_ms.saturating_add(history.step_ms),
    })
}

fn errors(history: &History, row: &CallRow) -> Option<Incident> {
    let times = row.points.iter().filter(|point| point.failed > 0).map(|point| point.unix_ms);
    let (failed, calls) = (row.sum.failed, count(row.sum.calls.max(row.sum.failed), "call"));
    of_calls(history, row, "errors", &times.collect::<Vec<_>>(), &format!("{failed} of {calls} failed"))
}

fn slow(history: &History, row: &CallRow) -> Option<Incident> {
    let times =
        row.points.iter().filter(|point| point.p99_us > Some(history.slow_us)).map(|point| point.unix_ms);
    let p99 = HumanDuration(Duration::from_micros(row.sum.p99_us?));
    of_calls(
        history,
        row,
        "slow",
        &times.collect::<Vec<_>>(),
        &format!("calls were slow, with a p99 of up to {p99}"),
    )
}

/// An incident of a service or method, in the steps that start at `times`.
fn of_calls(
    history: &History,
    row: &CallRow,
    kind: &'static str,
    times: &[u64],
    what: &str,
) -> Option<Incident> {
    let (service, method) = match history.total.name.as_str() {
        "" => (row.name.as_str(), ""),
        service => (service, row.name.as_str()),
    };
    Some(Incident {
        kind,
        service: service.to_owned(),
        subject: method.to_owned(),
        text: format!("{}: {what}", row.name),
        from_unix_ms: *times.first()?,
        to_unix_ms: times.last()?.saturating_add(history.step_ms),
    })
}
