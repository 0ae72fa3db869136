//! The estimators in front of simulated servers, which also run the calls that their callers have abandoned.

use std::{
    cell::Cell,
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap, VecDeque},
    time::Duration,
};

use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Backlogs, Class, Ticket};

/// The timeout of all calls.
const TIMEOUT: Duration = Duration::from_secs(1);
/// How long each load lasts.
const SECONDS: f64 = 30.0;

/// Calls with random arrivals.
#[derive(Clone, Copy, Debug)]
struct Load {
    threads: usize,
    routes: u64,
    /// The share of calls that bypass the threads.
    hits: f64,
    is_nested: bool,
    seed: u64,
}

/// More threads than any load here can occupy.
const UNLIMITED: Load = Load { threads: 1000, routes: 1, hits: 0.0, is_nested: false, seed: 0 };

#[derive(Debug, Default)]
struct Counts {
    /// Without hits.
    answered: u32,
    rejected: u32,
}

/// `rate` gets the time. `work` also gets a random number below 1, and returns the seconds that a call takes.
fn simulate(load: Load, rate: &dyn Fn(f64) -> f64, work: &dyn Fn(f64, f64) -> f64) -> Counts {
    let begin = Instant::now();
    let backlogs = Backlogs::default();
    let mut free_at = BinaryHeap::from(vec![Reverse(begin); load.threads]);
    let mut ends = BTreeMap::<(Instant, u64), Ticket>::new();
    let mut counts = Counts::default();
    let mut time = 0.0;
    let mut number = 0_u64;
    while time < SECONDS {
        number += 1;
        let hash = |purpose: u64| xxh3_64_with_seed(&(4 * number + purpose).to_le_bytes(), load.seed);
        let random = |purpose| hash(purpose) as f64 / u64::MAX as f64;
        time -= random(0).ln() / rate(time);
        let now = begin + Duration::from_secs_f64(time);
        while let Some(entry) = ends.first_entry().filter(|entry| entry.key().0 <= now) {
            let ((end, _), ticket) = entry.remove_entry();
            backlogs.end(ticket, (end < ticket.at + TIMEOUT * 11 / 12).then_some(end));
        }
        let class = Class { method: 0, route: hash(1) % load.routes };
        if backlogs.refusal(class, 1, load.is_nested, TIMEOUT, now).is_some() {
            counts.rejected += 1;
            continue;
        }
        let mut end = now + Duration::from_millis(1);
        if random(2) >= load.hits {
            end = free_at.pop().unwrap().0.max(now) + Duration::from_secs_f64(work(time, random(3)));
            free_at.push(Reverse(end));
            counts.answered += u32::from(end < now + TIMEOUT);
        }
        ends.insert((end.min(now + TIMEOUT), number), backlogs.start(class, 1, TIMEOUT, now));
    }
    counts
}

#[test]
fn an_overloaded_server_keeps_its_throughput() {
    for (threads, capacity) in [(1, 20.0), (4, 40.0), (16, 80.0)] {
        for (routes, hits) in [(1, 0.0), (4, 0.0), (30, 0.0), (1, 0.5)] {
            let load = Load { threads, routes, hits, ..UNLIMITED };
            let mean = threads as f64 / capacity;
            let counts =
                simulate(load, &|_| 4.0 * capacity / (1.0 - hits), &|_, random| mean * (0.5 + random));
            assert!(f64::from(counts.answered) >= 0.9 * capacity * SECONDS, "{load:?}: {counts:?}");
        }
    }
}

/// Latencies without a queue: constant, random, jumping, rising, and three kinds of long poll.
const UNQUEUED: [fn(f64, f64) -> f64; 8] = [
    |_, _| 0.9,
    |_, random| 0.1 + 0.4 * random,
    |_, random| -0.3 * random.ln(),
    |time, _| if time < 5.0 { 0.05 } else { 0.8 },
    |time, _| (0.05 + time / 3.0).min(0.8),
    |time, _| 0.85 - time % 0.85,
    |_, random| if random < 0.5 { 0.005 } else { 0.9 },
    |_, random| if random < 0.5 { 0.01 } else { 9.0 },
];
/// Low, high and bursting rates.
const RATES: [fn(f64) -> f64; 3] = [|_| 5.0, |_| 50.0, |time| if time % 5.0 < 4.0 { 20.0 } else { 300.0 }];

#[test]
fn slow_calls_and_long_polls_are_not_rejected() {
    for (index, work) in UNQUEUED.iter().enumerate() {
        assert_eq!(RATES.map(|rate| simulate(UNLIMITED, &rate, work).rejected), [0; 3], "case {index}");
    }
}

#[test]
fn long_polls_that_all_time_out_for_a_while_are_not_rejected() {
    let work = |time: f64, random| if time % 5.0 < 3.5 { random } else { 9.0 };
    for seed in 0..10 {
        assert_eq!(simulate(Load { seed, ..UNLIMITED }, &|_| 50.0, &work).rejected, 0, "seed {seed}");
    }
}

#[test]
fn shedding_ends_when_it_does_not_prevent_timeouts() {
    let polls_in_turn = |time: f64, _| if time < 0.3 { 0.05 + 3.0 * time } else { 9.0 };
    let counts = simulate(UNLIMITED, &|_| 80.0, &polls_in_turn);
    assert!((1..1000).contains(&counts.rejected), "{counts:?}");
}

#[test]
fn an_estimate_outlasts_a_stall_of_the_server() {
    let has_stalled = Cell::new(false);
    let work = |time: f64, _| if time > 5.0 && !has_stalled.replace(true) { 6.0 } else { 0.05 };
    let counts = simulate(Load { threads: 1, ..UNLIMITED }, &|_| 80.0, &work);
    assert!(f64::from(counts.answered) >= 0.9 * 20.0 * (SECONDS - 6.0), "{counts:?}");
}

#[test]
fn shedding_resumes_after_uneven_work_has_ended_it() {
    for seed in [40, 84] {
        let load = Load { threads: 16, seed, ..UNLIMITED };
        let counts = simulate(load, &|_| 320.0, &|_, random| -0.2 * random.ln());
        assert!(f64::from(counts.answered) >= 0.7 * 80.0 * SECONDS, "{load:?}: {counts:?}");
    }
}

#[test]
fn nested_calls_are_rejected_only_after_others_were_late() {
    let load = Load { threads: 1, is_nested: true, ..UNLIMITED };
    let warming_up = |time: f64, _| if time < 0.2 { 0.05 } else { 0.002 };
    assert!(simulate(Load { is_nested: false, ..load }, &|_| 80.0, &warming_up).rejected > 0);
    assert_eq!(simulate(load, &|_| 80.0, &warming_up).rejected, 0);
    let counts = simulate(load, &|_| 80.0, &|_, _| 0.05);
    assert!(f64::from(counts.answered) >= 0.8 * 20.0 * SECONDS, "{counts:?}");
}

#[test]
fn shedding_ends_when_the_server_is_fast_again() {
    let counts = simulate(Load { threads: 1, ..UNLIMITED }, &|_| 80.0, &|time, _| {
        if time < 5.0 { 0.05 } else { 0.005 }
    });
    assert!((200..400).contains(&counts.rejected), "{counts:?}");
}

#[test]
fn batches_that_fit_their_deadline_are_not_rejected() {
    let backlogs = Backlogs::default();
    let class = Class { method: 0, route: 0 };
    let mut now = Instant::now();
    for _ in 0..8 {
        let start = |_| {
            assert_eq!(backlogs.refusal(class, 1, false, TIMEOUT, now), None);
            backlogs.start(class, 1, TIMEOUT, now)
        };
        let tickets: Vec<_> = (0..44).map(start).collect();
        for pair in tickets.chunks(2) {
            now += TIMEOUT / 25;
            pair.iter().for_each(|ticket| backlogs.end(*ticket, Some(now)));
        }
    }
}

#[test]
fn an_estimate_outlasts_a_gap_in_the_calls() {
    let backlogs = Backlogs::default();
    let class = Class { method: 0, route: 0 };
    let timeout = 10 * TIMEOUT;
    let mut now = Instant::now();
    let mut tickets = Vec::new();
    for finished in 0..10 {
        tickets.extend((0..4).map(|_| backlogs.start(class, 1, timeout, now)));
        now += TIMEOUT;
        backlogs.end(tickets[finished], Some(now));
    }
    assert!(backlogs.refusal(class, 1, false, timeout, now).is_some());
    tickets[10..].iter().for_each(|ticket| backlogs.end(*ticket, None));
    now += 3 * timeout;
    let probe = backlogs.start(class, 1, timeout, now);
    now += TIMEOUT;
    backlogs.end(probe, Some(now));
    let admit = |_| match backlogs.refusal(class, 1, false, timeout, now) {
        None => Some(backlogs.start(class, 1, timeout, now)),
        Some(_) => None,
    };
    let admitted = (0..40).filter_map(admit).count();
    assert!((5..10).contains(&admitted), "{admitted}");
}

#[test]
fn a_dependency_that_slows_down_causes_no_rejections() {
    let slowing: [fn(f64, f64) -> f64; 4] = [
        |time, _| (0.05 + 0.8 * (time % 7.0)).min(0.85),
        |time, random| if time % 7.0 < 4.0 { 0.1 * random } else { 0.9 * random },
        |time, random| if time % 7.0 < 4.0 { 0.1 * random } else { 0.6 + 0.3 * random },
        |time, random| 0.45 + 0.35 * time.sin() + 0.1 * random,
    ];
    for (index, work) in slowing.iter().enumerate() {
        assert_eq!(RATES.map(|rate| simulate(UNLIMITED, &rate, work).rejected), [0; 3], "case {index}");
    }
}

#[test]
fn rejections_stop_after_one_timeout_if_no_call_is_late() {
    // Until the latency levels off, this is exactly what one overloaded thread looks like.
    let counts = simulate(UNLIMITED, &|_| 80.0, &|time, _| (0.05 + 3.0 * time).min(0.6));
    assert!((1..=80).contains(&counts.rejected), "{counts:?}");
}

#[test]
fn uneven_work_does_not_collapse_a_busy_server() {
    for threads in [4, 16, 64] {
        let capacity = threads as f64 / 0.2;
        let rate = |time| capacity * if time < 5.0 { 0.5 } else { 4.0 };
        let counts = simulate(Load { threads, ..UNLIMITED }, &rate, &|_, random| -0.2 * random.ln());
        assert!(f64::from(counts.answered) >= 0.75 * capacity * (SECONDS - 2.5), "{threads}: {counts:?}");
    }
}

#[test]
fn consumers_that_poll_in_turn_are_not_rejected_when_jobs_become_rare() {
    for longest_poll in [TIMEOUT / 2, TIMEOUT * 85 / 100, TIMEOUT] {
        let backlogs = Backlogs::default();
        let class = Class { method: 0, route: 0 };
        let mut now = Instant::now();
        let mut next_polls = BinaryHeap::from(vec![Reverse(now); 30]);
        let mut polls = VecDeque::<Ticket>::new();
        for tick in 0..2000 {
            now += TIMEOUT / 250;
            while next_polls.peek().is_some_and(|due| due.0 <= now) {
                next_polls.pop();
                assert_eq!(backlogs.refusal(class, 1, false, TIMEOUT, now), None, "{longest_poll:?}");
                polls.push_back(backlogs.start(class, 1, TIMEOUT, now));
            }
            let has_job = tick < 750 || (tick < 1250 && tick % 20 == 0);
            if let Some(poll) = polls.pop_front_if(|poll| has_job || now - poll.at >= longest_poll) {
                backlogs.end(poll, (now - poll.at < TIMEOUT * 11 / 12).then_some(now));
                next_polls.push(Reverse(if has_job { now + TIMEOUT / 10 } else { now }));
            }
        }
    }
}

#[test]
fn an_earlier_burst_does_not_delay_the_shedding() {
    let rate = |time| match time {
        ..0.1 => 3000.0,
        ..25.0 => 5.0,
        _ => 80.0,
    };
    let work = |time, _| if time < 1.0 { 0.002 } else { 0.05 };
    let counts = simulate(Load { threads: 1, ..UNLIMITED }, &rate, &work);
    let all = simulate(UNLIMITED, &rate, &work).answered;
    assert!(all - counts.answered - counts.rejected < 20, "{counts:?} of {all}");
}
