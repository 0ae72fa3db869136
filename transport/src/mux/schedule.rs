//! Decides which channel sends next: by priority, then round-robin.
//!
//! Channels of the same priority take turns. In one turn, a channel sends a limited number of bytes. A
//! previously idle ("fresh") channel goes ahead of those that have been sending, so a small call does not
//! wait behind a bulk transfer. It can jump the queue again only after all other channels have had a turn.
//! The lowest priority gets an occasional turn to prevent starvation.

use std::collections::VecDeque;

/// The number of priority levels above which empty levels are removed.
const PRUNE_THRESHOLD: usize = 4;

/// One in this many turns goes to the lowest priority that has data to send.
const LOWEST_PRIORITY_INTERVAL: u32 = 8;

/// The channels that have data to send. Each appears at most once.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    /// The priority levels, highest first. There are only a few.
    levels: Vec<Level>,
    /// Counts calls to `next`, to decide when the lowest priority gets a turn.
    turns: u32,
}

#[derive(Debug)]
struct Level {
    priority: i32,
    /// Channels that were previously idle.
    fresh: VecDeque<u64>,
    /// Channels that have had a turn.
    served: VecDeque<u64>,
}

/// A channel whose turn it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Turn {
    pub(super) channel: u64,
    pub(super) is_fresh: bool,
}

// === impl Schedule ===

impl Schedule {
    /// Adds a previously idle channel.
    pub(super) fn add(&mut self, channel: u64, priority: i32) {
        self.level(priority).fresh.push_back(channel);
    }

    /// Adds a channel again after its turn.
    pub(super) fn add_again(&mut self, channel: u64, priority: i32) {
        self.level(priority).served.push_back(channel);
    }

    pub(super) fn next(&mut self) -> Option<Turn> {
        self.turns = self.turns.wrapping_add(1);
        let mut waiting = self.levels.iter_mut().filter(|level| !level.is_empty());
        let is_lowest_priority_turn = self.turns.is_multiple_of(LOWEST_PRIORITY_INTERVAL);
        let level = if is_lowest_priority_turn { waiting.next_back() } else { waiting.next() }?;
        let fresh = level.fresh.pop_front().map(|channel| Turn { channel, is_fresh: true });
        fresh.or_else(|| level.served.pop_front().map(|channel| Turn { channel, is_fresh: false }))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.levels.iter().all(Level::is_empty)
    }

    fn level(&mut self, priority: i32) -> &mut Level {
        let index = match self.levels.binary_search_by(|level| priority.cmp(&level.priority)) {
            Ok(index) => index,
            Err(_absent) => {
                // Remove empty levels, because a program may use any number of priorities over time.
                if self.levels.len() >= PRUNE_THRESHOLD {
                    self.levels.retain(|level| !level.is_empty());
                }
                let index = self.levels.partition_point(|level| level.priority > priority);
                let level = Level { priority, fresh: VecDeque::new(), served: VecDeque::new() };
                self.levels.insert(index, level);
                index
            }
        };
        &mut self.levels[index]
    }
}

impl Level {
    fn is_empty(&self) -> bool {
        self.fresh.is_empty() && self.served.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn order(schedule: &mut Schedule) -> Vec<u64> {
        std::iter::from_fn(|| schedule.next()).map(|turn| turn.channel).collect()
    }

    #[test]
    fn priorities_come_first_and_then_previously_idle_channels() {
        let mut schedule = Schedule::default();
        schedule.add_again(0, 0);
        schedule.add_again(2, 0);
        schedule.add(4, 0);
        schedule.add(6, -5);
        schedule.add(8, 9);
        schedule.add(10, 3);
        assert_eq!(order(&mut schedule), [8, 10, 4, 0, 2, 6]);
        assert!(schedule.is_empty());
    }

    #[test]
    fn the_lowest_priority_is_not_starved() {
        let mut schedule = Schedule::default();
        schedule.add(0, 0);
        schedule.add(2, -10);
        let mut lowest_priority_turns = 0;
        for _ in 0..80 {
            let channel = schedule.next().unwrap().channel;
            lowest_priority_turns += u32::from(channel == 2);
            schedule.add_again(channel, if channel == 2 { -10 } else { 0 });
        }
        assert_eq!(lowest_priority_turns, 10);
    }

    #[test]
    fn unused_priority_levels_are_removed() {
        let mut schedule = Schedule::default();
        for priority in (0..1000).map(|n: i32| (n * 7919) % 1000) {
            schedule.add(0, priority);
            assert_eq!(order(&mut schedule), [0]);
            assert!(schedule.levels.len() <= PRUNE_THRESHOLD);
        }
        let mut schedule = Schedule::default();
        for priority in [3, 1, 2, 5, 4] {
            schedule.add(priority.try_into().unwrap(), priority);
        }
        assert_eq!(order(&mut schedule), [5, 4, 3, 2, 1]);
    }
}
