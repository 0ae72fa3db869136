//! Replays probes: byte sequences that were sent to a qtalk-go echo server to record its behavior. Comments
//! note where this side deliberately differs. One difference applies throughout: this side advertises a
//! window of 2 MiB and packets of 1 MiB, where Go uses 1 GiB and 16 MiB.

use std::{task::Poll, time::Duration};

use super::{CONFIRM_7, FIRST, OPEN_7, ready};
use crate::qmux::{Machine, Violation};

impl Machine {
    /// Echoes the available data on the first channel, as the qtalk-go echo server does.
    fn echoes(&mut self) -> &mut Self {
        while self.flushed(FIRST).is_ready()
            && let Poll::Ready(data) = self.read(FIRST)
        {
            let Some(data) = data.unwrap() else {
                self.close(FIRST);
                break;
            };
            self.writes(FIRST, data);
        }
        self
    }

    fn tick(&mut self) -> &mut Self {
        assert!(self.needs_time());
        self.elapse(Duration::from_millis(250));
        self
    }
}

#[test]
fn open_is_confirmed() {
    Machine::fresh().receives(OPEN_7).assert_sent(CONFIRM_7);
}

/// Go adjusts the window after each read. This side batches small adjustments until the next tick.
#[test]
fn data_is_echoed_and_its_window_is_replenished() {
    let mut machine = Machine::accepted(OPEN_7);
    machine
        .receives("68 00000000 00000005 48656c6c6f")
        .echoes()
        .assert_sent("68 00000007 00000005 48656c6c6f");
    machine.tick().assert_sent("67 00000007 00000005");
    assert!(!machine.needs_time());
}

#[test]
fn eof_is_answered_with_eof_and_close_and_the_final_close_is_not_answered() {
    let mut machine = Machine::accepted(OPEN_7);
    machine.receives("69 00000000").echoes().assert_sent("69 00000007 6a 00000007");
    machine.receives("6a 00000000").assert_sent("");
}

#[test]
fn close_is_answered_with_close() {
    Machine::accepted(OPEN_7).receives("6a 00000000").echoes().assert_sent("6a 00000007");
}

/// Go reuses id 0. This side does not reuse an id until the ids wrap around.
#[test]
fn the_channel_after_a_closed_one_has_a_new_id() {
    let mut machine = Machine::accepted(OPEN_7);
    machine.receives("6a 00000000").echoes().assert_sent("6a 00000007");
    machine.receives("64 00000008 40000000 01000000").assert_sent("65 00000008 00000001 00200000 00100000");
}

#[test]
fn two_opens_in_one_segment_get_the_ids_0_and_1() {
    Machine::fresh()
        .receives("64 00000007 40000000 01000000 64 00000005 40000000 01000000")
        .assert_sent("65 00000007 00000000 00200000 00100000 65 00000005 00000001 00100000 00080000");
}

#[test]
fn open_with_a_packet_size_out_of_range_is_refused() {
    let mut machine = Machine::fresh();
    machine.receives("64 00000005 40000000 00000008").assert_sent("66 00000005");
    machine.receives("64 00000006 40000000 80000001").assert_sent("66 00000006");
    machine.receives("64 00000007 40000000 80000000").assert_sent(CONFIRM_7);
}

#[test]
fn a_write_larger_than_the_window_is_sent_as_credit_arrives() {
    let mut machine = Machine::accepted("64 00000007 00000003 00000009");
    machine
        .receives("68 00000000 0000000a 00010203040506070809")
        .echoes()
        .assert_sent("68 00000007 00000003 000102");
    machine.receives("67 00000000 00000004").assert_sent("68 00000007 00000004 03040506");
    machine.receives("67 00000000 00000064").assert_sent("68 00000007 00000003 070809");
}

#[test]
fn a_write_larger_than_the_packet_size_is_split() {
    Machine::accepted("64 00000007 40000000 00000009")
        .receives("68 00000000 00000014 000102030405060708 090a0b0c0d0e0f1011 1213")
        .echoes()
        .assert_sent(
            "68 00000007 00000009 000102030405060708  68 00000007 00000009 090a0b0c0d0e0f1011
             68 00000007 00000002 1213",
        );
}

#[test]
fn empty_data_is_ignored() {
    let mut machine = Machine::accepted(OPEN_7);
    machine.receives("68 00000000 00000000").echoes().assert_sent("");
    machine.receives("68 00000000 00000001 2a").echoes().assert_sent("68 00000007 00000001 2a");
    machine.tick().assert_sent("67 00000007 00000001");
}

#[test]
fn data_after_eof_is_still_echoed() {
    Machine::accepted(OPEN_7)
        .receives("69 00000000 68 00000000 00000002 7a7a")
        .echoes()
        .assert_sent("68 00000007 00000002 7a7a 69 00000007 6a 00000007");
}

#[test]
fn a_message_for_an_id_that_never_existed_ends_the_session() {
    let confirmation = "65 00000009 00000001 40000000 01000000";
    for probe in [
        "67 00000009 00000001",
        "68 00000009 00000001",
        "69 00000009",
        "6a 00000009",
        "66 00000009",
        confirmation,
    ] {
        Machine::accepted(OPEN_7).receives(probe).assert_violation(Violation::UnknownChannel(9));
    }
    Machine::accepted(OPEN_7).receives("69 00000001").assert_violation(Violation::UnknownChannel(1));
}

/// Go ends the session. This side ignores the message, because Go itself sends late messages.
#[test]
fn adjust_after_the_exchange_of_close_is_ignored() {
    let mut machine = Machine::accepted(OPEN_7);
    machine.receives("6a 00000000").echoes().assert_sent("6a 00000007");
    machine.receives("67 00000000 00000001").assert_sent("");
}

#[test]
fn unknown_message_types_end_the_session() {
    Machine::accepted(OPEN_7).receives("63").assert_violation(Violation::UnknownType(99));
    Machine::accepted(OPEN_7).receives("6b").assert_violation(Violation::UnknownType(107));
}

#[test]
fn a_window_that_overflows_ends_the_session() {
    let mut machine = Machine::accepted("64 00000007 ffffffff 01000000");
    machine.receives("67 00000000 00000000").assert_sent("");
    machine.receives("67 00000000 00000001").assert_violation(Violation::WindowOverflow);
}

#[test]
fn the_header_of_data_above_16_mib_ends_the_session() {
    let violation = Violation::PacketExceeded { length: (1 << 24) + 1, packet_max: 1 << 20 };
    Machine::accepted(OPEN_7).receives("68 00000000 01000001").assert_violation(violation);
}

#[test]
fn a_response_to_open_for_an_inbound_channel_ends_the_session() {
    for response in ["65 00000000 00000007 40000000 01000000", "66 00000000"] {
        Machine::accepted(OPEN_7).receives(response).assert_violation(Violation::UnaskedAnswer(0));
    }
}

#[test]
fn a_partial_header_is_buffered_until_the_rest_arrives() {
    let mut machine = Machine::fresh();
    machine.receives("64 00000007 4000").assert_sent("").receives("0000 01000000").assert_sent(CONFIRM_7);
    assert_eq!(ready(machine.accept()), FIRST);
}

#[test]
fn a_confirmation_with_a_packet_size_out_of_range_ends_the_session() {
    let mut machine = Machine::fresh();
    machine.open().unwrap();
    machine.receives("65 00000000 00000007 40000000 00000008").assert_violation(Violation::PacketSize(8));
}
