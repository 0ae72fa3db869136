//! Limits on the memory that a hostile peer can make a state machine allocate.

use std::time::Duration;

use super::{FIRST, OPEN_7, bytes_of, hex, messages, ready};
use crate::{
    Config, SessionError,
    qmux::{Machine, Message},
};

const MIB: u64 = 1 << 20;

fn peak_bytes(work: impl FnOnce()) -> u64 {
    allocation_counter::measure(work).bytes_max
}

fn drop_events(machine: &mut Machine) {
    while machine.next_event().is_some() {}
}

#[test]
fn filling_all_windows_uses_64_mib() {
    let mut filled = 0;
    let peak = peak_bytes(|| {
        let mut machine = Machine::fresh();
        machine.receive(&hex(OPEN_7).repeat(5000));
        let mut refused = 0;
        for response in messages(&machine.take_output()) {
            let Message::OpenConfirmation { sender, mut window, packet_max, .. } = response else {
                refused += 1;
                continue;
            };
            // The application reads one packet from each of the first 200 channels, so that their windows
            // grow.
            if sender < 200 {
                let id = ready(machine.accept());
                machine.receive(&bytes_of(Message::Data { recipient: sender, length: packet_max }));
                ready(machine.read(id));
                let [Message::WindowAdjust { bytes, .. }] = messages(&machine.take_output())[..] else {
                    panic!("expected one WINDOW_ADJUST");
                };
                window += bytes - packet_max;
            }
            filled += u64::from(window);
            while window > 0 {
                let length = window.min(packet_max).min(50_000);
                machine.receive(&bytes_of(Message::Data { recipient: sender, length }));
                window -= length;
            }
        }
        assert!(refused == 5000 - 4096 && machine.wants_input());
    });
    assert!((60 * MIB..=64 * MIB).contains(&filled), "{filled}");
    assert!(peak < 66 * MIB, "{peak}");
}

#[test]
fn tiny_messages_use_memory_only_for_their_payload() {
    let mut machine = Machine::accepted(OPEN_7);
    let flood = hex("68 00000000 00000001 2a 68 00000000 00000000 69 00000000").repeat(30_000);
    let peak = peak_bytes(|| machine.receive(&flood));
    // While a buffer grows, the old and the new allocation both exist.
    assert!(peak < 2 * 30_000, "{peak}");
    assert_eq!(ready(machine.read(FIRST)).unwrap().len(), 30_000);
}

#[test]
fn a_declared_length_allocates_nothing() {
    let config = Config {
        window_bytes_max: 1 << 30,
        shared_window_bytes: 1 << 30,
        packet_bytes_max: u32::MAX,
        ..Config::default()
    };
    let mut machine = Machine::new(config);
    machine.receives(OPEN_7).assert_sent("65 00000007 00000000 04000000 01000000");
    let peak = peak_bytes(|| machine.receive(&[0x68, 0, 0, 0, 0, 1, 0, 0, 0, 42]));
    assert!(peak < 100 && machine.wants_input(), "{peak}");
}

#[test]
fn a_peer_that_reads_no_replies_gets_backpressure_and_is_then_dropped() {
    let mut machine = Machine::fresh();
    let flood = hex(OPEN_7).repeat(5000);
    let peak = peak_bytes(|| {
        while machine.wants_input() {
            machine.receive(&flood);
            while let std::task::Poll::Ready(id) = machine.accept() {
                machine.close(id.unwrap());
            }
            drop_events(&mut machine);
        }
    });
    assert!(peak < 6 * MIB, "{peak}");
    assert!(matches!(machine.open(), Err(SessionError::TooManyChannels)));
    machine.elapse(Duration::from_secs(29));
    assert!(machine.reason().is_none() && machine.needs_time());
    machine.elapse(Duration::from_secs(1));
    assert!(matches!(machine.reason(), Some(SessionError::Stalled)));
}

#[test]
fn unanswered_opens_and_closes_leak_no_memory() {
    let mut machine = Machine::fresh();
    let open = hex(OPEN_7);
    let peak = peak_bytes(|| {
        for _ in 0..10_000 {
            let opened = machine.open().unwrap();
            machine.receive(&open);
            let accepted = ready(machine.accept());
            machine.close(opened);
            machine.close(accepted);
            machine.take_output();
            drop_events(&mut machine);
        }
    });
    assert!(peak < 4096, "{peak}");
    // The shared window has been fully returned.
    machine.receives(OPEN_7).assert_sent("65 00000007 00004e20 00200000 00100000");
}

#[test]
fn opening_fails_at_the_channel_limit() {
    let mut machine = Machine::new(Config { channels_max: 1, ..Config::default() });
    machine.open().unwrap();
    assert!(matches!(machine.open(), Err(SessionError::TooManyChannels)));
    ready(machine.receives(OPEN_7).accept());
    machine.close(FIRST);
    machine.open().unwrap();
}

#[test]
fn a_closed_channel_waits_for_window_until_the_stall_timeout() {
    let mut machine = Machine::accepted("64 00000007 00000000 00000009");
    machine.writes(FIRST, "abc").close(FIRST);
    machine.elapse(Duration::from_secs(29));
    machine.assert_sent("").receives("67 00000000 00000001").assert_sent("68 00000007 00000001 61");
    machine.elapse(Duration::from_secs(29));
    machine.assert_sent("").elapse(Duration::from_secs(1));
    machine.assert_sent("69 00000007 6a 00000007");
}

#[test]
fn writers_wait_for_a_full_output_and_take_turns() {
    let mut machine = Machine::fresh();
    machine.receives("64 00000007 40000000 00008000 64 00000008 40000000 00008000").take_output();
    let (bulk, small) = (ready(machine.accept()), ready(machine.accept()));
    machine.writes(bulk, vec![0; 4 << 20]).writes(small, "z");
    assert!(machine.flushed(bulk).is_pending() && machine.flushed(small).is_pending());
    assert!(machine.take_output().len() < (256 + 33) << 10);
    assert_eq!(messages(&machine.take_output())[1], Message::Data { recipient: 8, length: 1 });
}
