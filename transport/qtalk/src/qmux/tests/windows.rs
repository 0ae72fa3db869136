//! Properties of windows, for random sizes and random orders of events.

use std::task::Poll;

use proptest::{collection::vec, prelude::*};
use qmesh_test_support::seeded;

use super::{FIRST, OPEN_7, bytes_of, messages, ready};
use crate::{
    Config,
    qmux::{ChannelId, Machine, Message, window::Pool},
};

fn configs() -> impl Strategy<Value = Config> {
    (prop_oneof![0..200_u32, 0..40_000_u32], 0..200_000_u32, prop_oneof![0..100_u32, 0..20_000_u32]).prop_map(
        |(window_bytes_max, shared_window_bytes, packet_bytes_max)| Config {
            window_bytes_max,
            shared_window_bytes,
            packet_bytes_max,
            ..Config::default()
        },
    )
}

/// A writer, a reader, and the bytes in flight between them.
struct Pair {
    writer: Machine,
    reader: Machine,
    in_flight: Vec<u8>,
    /// The bytes written so far to each of the two channels.
    written: [Vec<u8>; 2],
    /// The bytes read so far from each of the two channels.
    read: [Vec<u8>; 2],
}

impl Pair {
    /// Runs one step: 0 writes, 1 delivers to the reader, 2 delivers to the writer, and 3 and 4 read.
    fn step(&mut self, step: u8, channel: u8, amount: usize) {
        let (id, index) = (ChannelId(channel.into()), usize::from(channel));
        match step {
            0 => {
                let data =
                    (amount as u64 * 2_654_435_761).to_be_bytes().repeat(amount / 8 + 1)[..amount].to_vec();
                if self.writer.write(id, &mut data.clone().into()).map(Result::unwrap).is_ready() {
                    self.written[index].extend(data);
                }
            }
            1 => {
                let output = self.writer.take_output();
                self.in_flight.extend_from_slice(&output);
                let rest = self.in_flight.split_off(amount.min(self.in_flight.len()));
                self.reader.receive(&std::mem::replace(&mut self.in_flight, rest));
            }
            2 => self.writer.receive(&self.reader.take_output()),
            3 => {
                if let Poll::Ready(data) = self.reader.read(id) {
                    self.read[index].extend_from_slice(&data.unwrap().unwrap());
                }
            }
            _ => {
                let mut buffer = bytes::BufMut::limit(&mut self.read[index], amount);
                assert!(!matches!(self.reader.read_into(id, &mut buffer), Poll::Ready(Err(_))));
            }
        }
        assert!(
            self.writer.reason().is_none() && self.reader.reason().is_none(),
            "{:?}",
            self.reader.reason()
        );
    }
}

/// No time passes in this test, so nothing here depends on a timer.
#[test]
fn two_machines_deliver_every_byte_in_order_without_deadlock() {
    seeded::run(&(configs(), vec((0..5_u8, 0..2_u8, 0..24_usize), 0..40)), |(config, steps)| {
        let unit = Pool::new(&config).allocate(0).packet_max() as usize / 8 + 1;
        let mut pair = Pair {
            writer: Machine::fresh(),
            reader: Machine::new(config),
            in_flight: Vec::new(),
            written: Default::default(),
            read: Default::default(),
        };
        pair.writer.open().unwrap();
        pair.writer.open().unwrap();
        pair.step(1, 0, usize::MAX);
        pair.step(2, 0, 0);
        steps.into_iter().for_each(|(step, channel, units)| pair.step(step, channel, units * unit));
        for _ in 0..20 {
            [(1, 0), (3, 0), (3, 1), (2, 0)]
                .into_iter()
                .for_each(|(step, id)| pair.step(step, id, usize::MAX));
        }
        assert!(pair.read == pair.written && pair.writer.is_flushed());
    });
}

#[test]
fn writes_that_fit_are_not_split_and_data_respects_window_and_packet_size() {
    let steps = vec((any::<bool>(), 1..80_u32), 0..40);
    seeded::run(&(0..100_u32, 9..60_u32, steps), |(initial_window, packet_max, steps)| {
        let mut machine = Machine::fresh();
        machine.receive(&bytes_of(Message::Open { sender: 7, window: initial_window, packet_max }));
        machine.take_output();
        let (mut window, mut unsent, mut fits) = (initial_window, 0, false);
        for (is_write, amount) in steps {
            if !is_write {
                machine.receive(&bytes_of(Message::WindowAdjust { recipient: 0, bytes: amount }));
                window += amount;
            } else if unsent == 0 {
                machine.writes(FIRST, vec![0; amount as usize]);
                (unsent, fits) = (amount, amount <= initial_window.min(packet_max));
            }
            for message in messages(&machine.take_output()) {
                let Message::Data { length, .. } = message else { panic!("{message:?}") };
                assert!(length <= window.min(packet_max) && (!fits || length == unsent));
                (window, unsent) = (window - length, unsent - length);
            }
            assert_eq!(machine.flushed(FIRST).is_ready(), unsent == 0);
            assert!(unsent == 0 || window == 0 || (fits && window < unsent), "data waits without a reason");
        }
    });
}

#[test]
fn windows_never_exceed_the_pool_and_are_all_reclaimed() {
    seeded::run(&(configs(), vec((0..3_u8, any::<prop::sample::Index>()), 0..60)), |(config, steps)| {
        let (mut pool, mut windows) = (Pool::new(&config), Vec::new());
        for (step, index) in steps {
            if step == 0 || windows.is_empty() {
                windows.push(pool.allocate(windows.len()));
            } else if step == 1 {
                pool.reclaim(&windows.swap_remove(index.index(windows.len())));
            } else {
                let window = index.get_mut(&mut windows);
                window.charge(window.packet_max()).unwrap();
                window.consume(window.packet_max() as usize);
                assert!(window.needs_adjust() && window.refill(&mut pool) >= window.packet_max());
            }
            for window in &windows {
                assert!(window.size() <= config.window_bytes_max.max(18));
                assert!((9..=window.size() / 2).contains(&window.packet_max()));
            }
            let borrowed: u32 = windows.iter().map(|window| window.size().saturating_sub(8 << 10)).sum();
            assert!(borrowed <= config.shared_window_bytes);
        }
        windows.iter().for_each(|window| pool.reclaim(window));
        assert_eq!(pool, Pool::new(&config));
    });
}

#[test]
fn many_small_reads_share_one_adjust() {
    let mut machine = Machine::accepted(OPEN_7);
    let data = bytes_of(Message::Data { recipient: 0, length: 1024 });
    for _ in 0..1024 {
        machine.assert_sent("").receive(&data);
        ready(machine.read(FIRST)).unwrap();
    }
    assert!(matches!(messages(&machine.take_output())[..], [Message::WindowAdjust { .. }]));
}
