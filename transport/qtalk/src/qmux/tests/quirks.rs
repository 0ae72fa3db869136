//! Quirks of the existing implementations: what they send, and what they do not tolerate. Quirks of the byte
//! stream and of `accept` after shutdown are tested in `sessions` and `endings`.

use std::{task::Poll, time::Duration};

use super::{FIRST, OPEN_7, bytes_of, messages, ready};
use crate::{
    ChannelError, Config,
    qmux::{ChannelId, Event, Machine, Message, Violation},
};

/// DATA, WINDOW_ADJUST, EOF and CLOSE for the first channel, which the tests send after it is closed.
const LATE_MESSAGES: &str = "68 00000000 00000002 7a7a 67 00000000 00000001 69 00000000 6a 00000000";
const CONFIRMATION: &str = "65 00000000 00000007 40000000 01000000";

fn machine_with_pending_open() -> Machine {
    let mut machine = Machine::fresh();
    assert_eq!(machine.open().unwrap(), FIRST);
    machine.assert_sent("64 00000000 00200000 00100000");
    machine
}

#[test]
fn nothing_is_sent_after_close() {
    let mut machine = Machine::accepted(OPEN_7);
    machine.receive(&bytes_of(Message::Data { recipient: 0, length: 1 << 20 }));
    machine.receives("6a 00000000").assert_sent("6a 00000007");
    assert_eq!(ready(machine.read(FIRST)).unwrap().len(), 1 << 20);
    assert!(matches!(machine.write(FIRST, &mut "late".into()), Poll::Ready(Err(ChannelError::Closed))));
    machine.elapse(Duration::from_secs(1));
    machine.close(FIRST);
    machine.assert_sent("");
}

#[test]
fn messages_after_the_peers_own_close_are_ignored() {
    let mut machine = Machine::accepted(OPEN_7);
    machine.receives("6a 00000000").assert_sent("6a 00000007").receives(LATE_MESSAGES).assert_sent("");
    assert_eq!(ready(machine.read(FIRST)), None);
}

#[test]
fn data_after_our_close_is_ignored_and_never_reaches_the_next_channel() {
    let mut machine = Machine::accepted(OPEN_7);
    machine.close(FIRST);
    machine.assert_sent("69 00000007 6a 00000007").receives(OPEN_7).take_output();
    let next = ready(machine.accept());
    machine.receives(LATE_MESSAGES).assert_sent("");
    assert!(machine.read(next).is_pending() && !machine.is_closed(next));
}

#[test]
fn closing_a_channel_in_the_middle_of_a_payload_leaves_the_stream_readable() {
    let mut machine = Machine::accepted(OPEN_7);
    machine.receives("68 00000000 00000004 6a6a").close(FIRST);
    machine.receives("6a6a").assert_sent("69 00000007 6a 00000007");
    machine.receives(OPEN_7).assert_sent("65 00000007 00000001 00200000 00100000");
}

#[test]
fn data_and_eof_before_the_confirmation_are_buffered_and_credited_after_it() {
    let mut machine = machine_with_pending_open();
    machine.receive(&bytes_of(Message::Data { recipient: 0, length: 1 << 20 }));
    assert!(machine.receives("69 00000000").opened(FIRST).is_pending());
    assert_eq!(ready(machine.read(FIRST)).unwrap().len(), 1 << 20);
    assert_eq!(ready(machine.read(FIRST)), None);
    machine.assert_sent("").receives(CONFIRMATION);
    ready(machine.opened(FIRST));
    assert!(matches!(messages(&machine.take_output())[..], [Message::WindowAdjust { recipient: 7, .. }]));
}

#[test]
fn close_before_the_confirmation_is_answered_after_it() {
    let mut machine = machine_with_pending_open();
    machine
        .receives("68 00000000 00000002 7a7a 6a 00000000")
        .assert_sent("")
        .receives(CONFIRMATION)
        .assert_sent("6a 00000007");
    ready(machine.opened(FIRST));
    assert_eq!(ready(machine.read(FIRST)).unwrap(), "zz");
    assert_eq!(ready(machine.read(FIRST)), None);
}

#[test]
fn an_abandoned_open_is_closed_when_its_confirmation_comes() {
    let mut machine = machine_with_pending_open();
    machine.close(FIRST);
    machine
        .assert_sent("")
        .receives("68 00000000 00000001 7a")
        .receives(CONFIRMATION)
        .assert_sent("69 00000007 6a 00000007");
}

#[test]
fn a_full_accept_queue_rejects_channels_without_blocking_others() {
    let mut machine = Machine::new(Config { accept_queue_max: 1, ..Config::default() });
    machine.receives(OPEN_7).take_output();
    machine.receives("64 00000008 40000000 01000000 68 00000000 00000002 7a7a").assert_sent("66 00000008");
    assert!(machine.wants_input());
    assert_eq!(ready(machine.accept()), FIRST);
    assert_eq!(ready(machine.read(FIRST)).unwrap(), "zz");
}

#[test]
fn a_program_that_stops_accepting_refuses_channels_until_it_accepts_again() {
    let mut machine = Machine::fresh();
    machine.receives(OPEN_7).take_output();
    machine.elapse(Duration::from_secs(29));
    machine.assert_sent("").elapse(Duration::from_secs(2));
    machine.assert_sent("69 00000007 6a 00000007").receives(OPEN_7).assert_sent("66 00000007");
    assert!(machine.accept().is_pending());
    assert_eq!(ready(machine.receives(OPEN_7).accept()), ChannelId(1));
}

#[test]
fn a_length_is_checked_before_its_payload_comes_even_for_a_freed_id() {
    let mut machine = Machine::accepted(OPEN_7);
    machine.close(FIRST);
    let violation = Violation::PacketExceeded { length: u32::MAX, packet_max: 1 << 20 };
    machine.receives("68 00000000 ffffffff").assert_violation(violation);
}

#[test]
fn one_eof_comes_before_our_close() {
    let mut machine = Machine::accepted(OPEN_7);
    machine.writes(FIRST, "z").close_write(FIRST);
    machine.assert_sent("68 00000007 00000001 7a 69 00000007").close(FIRST);
    machine.assert_sent("6a 00000007");
}

#[test]
fn close_is_answered_without_waiting_for_the_application() {
    let mut machine = Machine::fresh();
    machine.receives(OPEN_7).take_output();
    machine.receives("6a 00000000").assert_sent("6a 00000007");
    let events: Vec<_> = std::iter::from_fn(|| machine.next_event()).collect();
    assert_eq!(events, [Event::Incoming, Event::Closed(FIRST)]);
}

#[test]
fn a_frame_of_16_mib_is_one_data_message() {
    let mut machine = Machine::accepted(OPEN_7);
    machine.writes(FIRST, vec![0; 1 << 24]);
    assert_eq!(messages(&machine.take_output()), [Message::Data { recipient: 7, length: 1 << 24 }]);
}

#[test]
fn a_write_that_fits_the_initial_window_waits_instead_of_being_split() {
    let mut machine = Machine::accepted("64 00000007 00000004 00000009");
    machine
        .writes(FIRST, "aa")
        .assert_sent("68 00000007 00000002 6161")
        .writes(FIRST, "bbbb")
        .assert_sent("");
    machine.receives("67 00000000 00000001").assert_sent("");
    machine.receives("67 00000000 00000001").assert_sent("68 00000007 00000004 62626262");
}

#[test]
fn a_peer_that_adjusts_only_an_empty_window_delays_one_write_by_a_second() {
    let mut machine = Machine::accepted("64 00000007 00000004 00000009");
    machine.writes(FIRST, "aa").writes(FIRST, "bbb").assert_sent("68 00000007 00000002 6161");
    assert!(machine.needs_time());
    machine.elapse(Duration::from_secs(1));
    machine
        .assert_sent("68 00000007 00000002 6262")
        .receives("67 00000000 00000004")
        .assert_sent("68 00000007 00000001 62");
    machine.writes(FIRST, "cccc").assert_sent("68 00000007 00000003 636363");
}

#[test]
fn a_write_to_a_javascript_peer_is_never_split() {
    let mut window = crate::qmux::window::SendWindow::default();
    window.init(1 << 30, 1 << 24).unwrap();
    window.spend((1 << 30) - 3);
    window.record_wait(Duration::MAX);
    assert_eq!(window.next_data_length(4, window.should_send_unsplit(4)), 0);
}

/// qtalk-js sends a long write one packet at a time. Before it sends the next packet, it waits for a
/// WINDOW_ADJUST, which must arrive after the previous packet has been completely written.
#[test]
fn each_full_packet_is_followed_by_an_adjust_even_if_the_window_is_far_from_empty() {
    let mut machine = Machine::new(Config { packet_bytes_max: 1000, ..Config::default() });
    machine.receives(OPEN_7).take_output();
    let packet = bytes_of(Message::Data { recipient: 0, length: 1000 });
    for _ in 0..3 {
        for part in packet.chunks(600) {
            machine.assert_sent("").receive(part);
            ready(machine.read(FIRST)).unwrap();
        }
        assert!(matches!(
            messages(&machine.take_output())[..],
            [Message::WindowAdjust { bytes: 1000.., .. }]
        ));
    }
}

/// Clients from 2019 and 2020 ignore flow control. They are not supported, but must not make this side use
/// extra memory.
#[test]
fn windows_are_enforced_for_clients_without_flow_control() {
    let mut machine = Machine::accepted("64 00000007 00200000 00008000");
    machine.writes(FIRST, vec![0; 3 << 20]);
    let mut sent = 0;
    while machine.has_output() {
        sent += messages(&machine.take_output()).into_iter().map(Message::payload_bytes).sum::<usize>();
    }
    assert_eq!(sent, 2_097_152);
    machine.receive(&bytes_of(Message::Data { recipient: 0, length: 1 << 20 }).repeat(2));
    machine
        .receives("68 00000000 00000001")
        .assert_violation(Violation::WindowExceeded { length: 1, window: 0 });
}
