//! Tests of the multiplexer, with both valid and invalid peer behaviour.

use std::task::{Context, Poll, Waker};

use bytes::{Bytes, BytesMut};
use qmesh_test_support::size;

use super::{frame::Header, *};
use crate::{ReadError, ResetCode, WriteError};

/// Two connected sides with immediate delivery.
struct Pair {
    dialer: Mux,
    acceptor: Mux,
}

const SMALL: Limits = Limits { channel_window: 8, session_window: 64, channels_max: 2 };
const LARGE: Limits = Limits { channel_window: 1 << 20, session_window: 4 << 20, channels_max: 4096 };

fn pair(limits: Limits) -> Pair {
    let side = |role| Mux::new(role, limits, limits, 1 << 20);
    Pair { dialer: side(SideRole::Dialer), acceptor: side(SideRole::Acceptor) }
}

fn cx() -> Context<'static> {
    Context::from_waker(Waker::noop())
}

impl Pair {
    fn exchange(&mut self) {
        while self.dialer.has_output() || self.acceptor.has_output() {
            deliver_batch(&mut self.dialer, &mut self.acceptor, 1 << 16);
            deliver_batch(&mut self.acceptor, &mut self.dialer, 1 << 16);
        }
    }
}

/// Delivers one batch.
fn deliver_batch(from: &mut Mux, to: &mut Mux, limit: usize) {
    let mut batch = Batch::default();
    from.take(&mut batch, limit);
    batch.pieces().for_each(|piece| to.receive(piece));
    from.assert_within_limits();
    to.assert_within_limits();
    drop((from.take_woken(), to.take_woken()));
}

fn open(mux: &mut Mux) -> Option<u64> {
    match mux.poll_open(Waiter::noop()) {
        Poll::Ready(Ok(id)) => Some(id),
        Poll::Ready(Err(_)) | Poll::Pending => None,
    }
}

/// Writes as much as flow control allows, and returns the rest.
fn write(mux: &mut Mux, id: u64, bytes: impl Into<Bytes>) -> Bytes {
    let mut bytes = bytes.into();
    while !bytes.is_empty() && mux.poll_write(id, &cx(), &mut bytes) == Poll::Ready(Ok(())) {}
    bytes
}

fn read(mux: &mut Mux, id: u64, limit: usize) -> Poll<Result<Vec<u8>, ReadError>> {
    let mut buffer = BytesMut::new();
    mux.poll_read(id, &cx(), &mut buffer, limit).map(|result| result.map(|_| buffer.to_vec()))
}

fn drop_both(mux: &mut Mux, id: u64) {
    mux.drop_writer(id);
    mux.drop_reader(id);
}

fn bytes_of(headers: &[Header]) -> BytesMut {
    let mut out = BytesMut::new();
    headers.iter().for_each(|header| header.put(&mut out));
    out
}

/// Takes a side's next output, and returns the headers of its data frames.
fn data_sent(mux: &mut Mux, limit: usize) -> Vec<(u64, u64)> {
    let mut batch = Batch::default();
    mux.take(&mut batch, limit);
    let bytes = batch.pieces().collect::<Vec<_>>().concat();
    let (mut rest, mut sent) = (&bytes[..], Vec::new());
    while let Some(header) = frame::Decoder::default().next(&mut rest).unwrap() {
        if let Header::Data { channel, length, .. } = header {
            sent.push((channel, length));
            rest = &rest[usize::try_from(length).unwrap()..];
        }
    }
    sent
}

// === windows ===

#[test]
fn a_channel_that_fills_the_send_buffer_starves_no_other() {
    let mux = &mut pair(LARGE).dialer;
    let (bulk, control) = (open(mux).unwrap(), open(mux).unwrap());
    assert!(write(mux, bulk, vec![0; 1 << 20]).is_empty());
    mux.set_priority(control, 1);
    assert_eq!(write(mux, control, vec![0; sending::TURN_BYTES + 1]).len(), 1);
    assert_eq!(data_sent(mux, sending::TURN_BYTES), [(control, sending::TURN_BYTES as u64)]);
    assert_eq!(mux.take_woken().len(), 1, "the control writer is woken");
}

#[test]
fn a_writer_blocks_at_the_window_and_resumes_after_half_is_read() {
    let mut pair = pair(SMALL);
    let id = open(&mut pair.dialer).unwrap();
    let rest = write(&mut pair.dialer, id, "0123456789");
    assert_eq!(&rest[..], b"89");
    pair.exchange();
    assert_eq!(read(&mut pair.acceptor, id, 3), Poll::Ready(Ok(b"012".to_vec())));
    pair.exchange();
    assert_eq!(write(&mut pair.dialer, id, rest.clone()), rest, "less than half of the window was read");
    assert_eq!(read(&mut pair.acceptor, id, 1), Poll::Ready(Ok(b"3".to_vec())));
    pair.exchange();
    assert!(write(&mut pair.dialer, id, rest).is_empty());
}

#[test]
fn other_channels_use_the_session_window_left_by_stalled_readers() {
    let mut pair = pair(Limits { channel_window: 8, session_window: 32, channels_max: 4 });
    for _ in 0..3 {
        let stalled = open(&mut pair.dialer).unwrap();
        assert!(write(&mut pair.dialer, stalled, "12345678").is_empty());
    }
    let id = open(&mut pair.dialer).unwrap();
    for round in 0..20 {
        assert!(write(&mut pair.dialer, id, "1234").is_empty(), "round {round}");
        pair.exchange();
        assert_eq!(read(&mut pair.acceptor, id, 8), Poll::Ready(Ok(b"1234".to_vec())));
        pair.exchange();
    }
}

#[test]
fn discarded_data_releases_its_window() {
    let limits = Limits { channel_window: 8, session_window: 16, channels_max: 2 };
    let mut pair = pair(limits);
    for round in 0..100 {
        let id = open(&mut pair.dialer).unwrap();
        assert!(write(&mut pair.dialer, id, "12345678").is_empty(), "round {round}");
        if round % 3 == 0 {
            // Reset the channel before its data is sent.
            drop_both(&mut pair.dialer, id);
        }
        pair.exchange();
        assert_eq!(pair.acceptor.poll_accept(Waiter::noop()), Poll::Ready(Ok(id)));
        if round % 3 == 1 {
            // Drop the reader after the data has arrived.
            drop_both(&mut pair.acceptor, id);
            pair.exchange();
        }
        drop_both(&mut pair.dialer, id);
        drop_both(&mut pair.acceptor, id);
        pair.exchange();
        assert!(pair.dialer.ended().is_none() && pair.acceptor.channels.is_empty());
    }
}

#[test]
fn a_stalled_reader_blocks_no_other_channel() {
    let limits = Limits { channel_window: 1000, session_window: 3000, channels_max: 9 };
    let mut pair = pair(limits);
    let [stalled, other] = [(); 2].map(|()| open(&mut pair.dialer).unwrap());
    assert_eq!(write(&mut pair.dialer, stalled, vec![0; 2000]).len(), 1000);
    for round in 0..100 {
        assert!(write(&mut pair.dialer, other, vec![1; 900]).is_empty(), "round {round}");
        pair.exchange();
        assert_eq!(read(&mut pair.acceptor, other, 1000), Poll::Ready(Ok(vec![1; 900])));
        pair.exchange();
    }
}

#[test]
fn a_writer_blocked_on_the_session_is_woken_when_capacity_is_free() {
    let mut dialer = Mux::new(SideRole::Dialer, LARGE, LARGE, 100_000);
    let [first, second] = [(); 2].map(|()| open(&mut dialer).unwrap());
    assert_eq!(write(&mut dialer, first, vec![0; 100_500]).len(), 500);
    assert!(
        write(&mut dialer, second, vec![0; sending::TURN_BYTES]).is_empty(),
        "a channel may always queue one turn"
    );
    assert_eq!(write(&mut dialer, second, "x"), "x");
    assert!(dialer.take_woken().is_empty());
    dialer.take(&mut Batch::default(), usize::MAX);
    assert_eq!(dialer.take_woken().len(), 2);
    assert!(write(&mut dialer, second, "x").is_empty());
}

// === send order ===

#[test]
fn a_small_write_goes_before_the_rest_of_a_large_one() {
    let mut dialer = pair(LARGE).dialer;
    let [bulk, second_bulk, small, urgent] = [(); 4].map(|()| open(&mut dialer).unwrap());
    dialer.set_priority(urgent, 1);
    for id in [bulk, second_bulk] {
        assert!(write(&mut dialer, id, vec![0; 100_000]).is_empty());
    }
    assert_eq!(data_sent(&mut dialer, 20_000), [(bulk, 16_384), (second_bulk, 16_384)]);
    assert!(write(&mut dialer, small, "small").is_empty());
    assert!(write(&mut dialer, urgent, "urgent").is_empty());
    assert_eq!(data_sent(&mut dialer, 1000), [(urgent, 6), (small, 5), (bulk, 1000)]);
    assert!(write(&mut dialer, small, "again").is_empty());
    assert_eq!(
        data_sent(&mut dialer, 16_395),
        [(second_bulk, 16_384), (small, 5)],
        "every channel gets a turn"
    );
}

#[test]
fn a_lone_channel_sends_large_frames_and_coalesces_small_writes() {
    let mut dialer = pair(LARGE).dialer;
    let id = open(&mut dialer).unwrap();
    for _ in 0..10 {
        assert!(write(&mut dialer, id, "word").is_empty());
    }
    assert_eq!(data_sent(&mut dialer, 1 << 16), [(id, 40)]);
    assert!(write(&mut dialer, id, vec![0; 100_000]).is_empty());
    assert_eq!(data_sent(&mut dialer, 1 << 16), [(id, 65_536)]);
}

// === channels ===

#[test]
fn channels_are_accepted_in_the_order_they_were_opened() {
    let mut pair = pair(SMALL);
    let (first, second) = (open(&mut pair.dialer).unwrap(), open(&mut pair.dialer).unwrap());
    write(&mut pair.dialer, second, "x");
    pair.exchange();
    assert_eq!(pair.acceptor.poll_accept(Waiter::noop()), Poll::Ready(Ok(first)));
    assert_eq!(pair.acceptor.poll_accept(Waiter::noop()), Poll::Ready(Ok(second)));
    assert!(pair.acceptor.poll_accept(Waiter::noop()).is_pending());
}

#[test]
fn a_closed_channel_frees_its_slot_and_leaks_nothing() {
    let mut pair = pair(SMALL);
    let (id, _other) = (open(&mut pair.dialer).unwrap(), open(&mut pair.dialer).unwrap());
    assert_eq!(open(&mut pair.dialer), None);
    pair.dialer.finish(id).unwrap();
    pair.exchange();
    assert_eq!(pair.acceptor.poll_accept(Waiter::noop()), Poll::Ready(Ok(id)));
    for mux in [&mut pair.acceptor, &mut pair.dialer] {
        drop_both(mux, id);
    }
    pair.exchange();
    assert!(open(&mut pair.dialer).is_some());
    assert!(!pair.acceptor.channels.contains_key(&id));
}

#[test]
fn a_hundred_thousand_closed_channels_leak_no_state() {
    let mut pair = pair(LARGE);
    for round in 0..1000 {
        let ids: Vec<_> = (0..100).map(|_| open(&mut pair.dialer).unwrap()).collect();
        for id in &ids {
            write(&mut pair.dialer, *id, "question");
            pair.dialer.finish(*id).unwrap();
        }
        pair.exchange();
        for id in &ids {
            assert_eq!(pair.acceptor.poll_accept(Waiter::noop()), Poll::Ready(Ok(*id)));
            assert_eq!(read(&mut pair.acceptor, *id, 100), Poll::Ready(Ok(b"question".to_vec())));
            write(&mut pair.acceptor, *id, "answer");
            pair.acceptor.finish(*id).unwrap();
            drop_both(&mut pair.acceptor, *id);
        }
        pair.exchange();
        for id in &ids {
            assert_eq!(read(&mut pair.dialer, *id, 100), Poll::Ready(Ok(b"answer".to_vec())), "{round}");
            drop_both(&mut pair.dialer, *id);
        }
        pair.exchange();
        for mux in [&pair.dialer, &pair.acceptor] {
            assert!(mux.channels.is_empty() && mux.open == [0, 0] && mux.unaccepted.is_empty());
            assert!(mux.outbox.control_queue.is_empty() && mux.outbox.pings.deliveries.is_empty());
        }
    }
}

#[test]
fn delivery_is_confirmed_by_a_pong() {
    let mut pair = pair(LARGE);
    let id = open(&mut pair.dialer).unwrap();
    write(&mut pair.dialer, id, "all of it");
    assert!(pair.dialer.poll_delivered(id, &cx()).is_pending());
    pair.exchange();
    assert!(pair.dialer.poll_delivered(id, &cx()).is_pending(), "the stream is not finished");
    pair.dialer.finish(id).unwrap();
    deliver_batch(&mut pair.dialer, &mut pair.acceptor, 1 << 16);
    assert!(pair.dialer.poll_delivered(id, &cx()).is_pending(), "the peer has not answered");
    pair.exchange();
    assert!(pair.dialer.poll_delivered(id, &cx()).is_ready());
    let reset = open(&mut pair.dialer).unwrap();
    assert!(pair.dialer.poll_delivered(reset, &cx()).is_pending());
    pair.dialer.reset(reset, ResetCode(1));
    pair.exchange();
    assert!(pair.dialer.poll_delivered(reset, &cx()).is_ready(), "a reset ends the wait");
}

#[test]
fn stopping_the_reader_discards_unsent_data() {
    let mut pair = pair(LARGE);
    let id = open(&mut pair.dialer).unwrap();
    write(&mut pair.dialer, id, "!");
    pair.exchange();
    write(&mut pair.dialer, id, vec![0; 100_000]);
    pair.acceptor.stop(id, ResetCode(7));
    deliver_batch(&mut pair.acceptor, &mut pair.dialer, 1 << 16);
    assert_eq!((pair.dialer.outbox.queued, data_sent(&mut pair.dialer, 1 << 16)), (0, vec![]));
    let written = pair.dialer.poll_write(id, &cx(), &mut Bytes::from_static(b"x"));
    assert_eq!(written, Poll::Ready(Err(WriteError::Stopped(ResetCode(7)))));
}

// === peers that break the protocol, or try to ===

#[test]
fn a_protocol_violation_closes_the_session_with_a_reason() {
    let data = |channel, length| Header::Data { channel, length, is_last: false };
    let last = Header::Data { channel: 0, length: 0, is_last: true };
    let reset = Header::Reset { channel: 0, code: ResetCode(1) };
    let stop = Header::Stop { channel: 0, code: ResetCode(1) };
    for (frames, why) in [
        (vec![data(0, 9)], "more data than the window of channel 0"),
        (vec![data(0, u64::MAX)], "more data than the window of channel 0"),
        (vec![data(0, 0)], "an empty frame on channel 0"),
        (vec![data(1, 1)], "channel 1 was never opened"),
        (vec![data(4, 1)], "channel 4 is beyond the limit"),
        (vec![data(u64::MAX - 1, 1)], "channel 18446744073709551614 is beyond the limit"),
        (vec![last, data(0, 1)], "data after the end of channel 0"),
        (vec![last, reset], "a reset after the end of channel 0"),
        (vec![stop, stop], "a second stop of channel 0"),
        (vec![Header::Credit { channel: 0, bytes: 1 }], "an invalid credit of 1 bytes for channel 0"),
        (vec![Header::Credit { channel: 0, bytes: 0 }], "an invalid credit of 0 bytes for channel 0"),
        (vec![Header::Room { bytes: u32::MAX }], "an invalid credit of 4294967295 bytes for the session"),
        (vec![Header::Pong { number: 1 }], "a pong for ping 1, which is not pending"),
        (
            vec![Header::Close { code: CloseCode(1), length: 257 }],
            "a close reason of 257 bytes exceeds the limit",
        ),
        (vec![Header::Hello { version: 1, length: 0 }], "a second hello"),
        (vec![Header::Plain { ends_tls: true }], "a second hello"),
    ] {
        let mut pair = pair(SMALL);
        pair.acceptor.receive(&bytes_of(&frames));
        let reason = why.to_owned();
        let local = SessionClosed::Local { code: CloseCode::PROTOCOL, reason: reason.clone() };
        assert_eq!(pair.acceptor.ended(), Some(&local), "{why}");
        pair.exchange();
        assert_eq!(pair.dialer.ended(), Some(&SessionClosed::Peer { code: CloseCode::PROTOCOL, reason }));
    }
}

#[test]
fn exceeding_the_session_window_closes_the_session() {
    let limits = Limits { channel_window: 8, session_window: 12, channels_max: 2 };
    let mut acceptor = pair(limits).acceptor;
    for channel in [0, 2] {
        acceptor.receive(&bytes_of(&[Header::Data { channel, length: 8, is_last: false }]));
        acceptor.receive(&[0; 8]);
    }
    let ended = acceptor.ended().unwrap().to_string();
    assert!(ended.contains("more data than the window of the session"), "{ended}");
}

/// A peer that opens channels and immediately resets them uses no more than its channel limit, whether or not
/// the node keeps up.
#[test]
fn a_million_hostile_opens_stay_within_the_bounds() {
    let limits = Limits { channels_max: 100, ..LARGE };
    let mut responsive = pair(limits).acceptor;
    let (mut largest, mut sink) = (0, Batch::default());
    for channel in (0..size::of(20_000, 2_000_000)).step_by(2) {
        let code = ResetCode(0);
        responsive.receive(&bytes_of(&[Header::Reset { channel, code }, Header::Stop { channel, code }]));
        largest = largest.max(responsive.channels.len());
        if channel % 64 == 0 {
            while let Poll::Ready(Ok(id)) = responsive.poll_accept(Waiter::noop()) {
                drop_both(&mut responsive, id);
            }
            responsive.take(&mut sink, 1 << 16);
            sink = Batch::default();
        }
    }
    assert!(responsive.ended().is_none() && largest <= 100, "{largest}");
    let mut stalled_acceptor = pair(limits).acceptor;
    for channel in (0..size::of(20_000, 2_000_000)).step_by(2) {
        stalled_acceptor.receive(&bytes_of(&[Header::Reset { channel, code: ResetCode(0) }]));
    }
    let ended = stalled_acceptor.ended().unwrap().to_string();
    assert!(ended.contains("channel 200 is beyond the limit"), "{ended}");
    assert_eq!(stalled_acceptor.channels.len(), 100);
}

#[test]
fn a_flood_of_pings_gets_one_pong() {
    let mut acceptor = pair(SMALL).acceptor;
    for number in 1..=100_000 {
        acceptor.receive(&bytes_of(&[Header::Ping { number }]));
    }
    let mut batch = Batch::default();
    acceptor.take(&mut batch, 1 << 16);
    assert_eq!(batch.pieces().collect::<Vec<_>>().concat(), bytes_of(&[Header::Pong { number: 100_000 }]));
}

proptest::proptest! {
    /// For any input from the peer, a side either accepts it or closes the session, and never buffers more
    /// than its limits.
    #[test]
    fn arbitrary_peer_input_preserves_the_invariants(frames in proptest::collection::vec((1..12_u8, 0..6_u8, 0..10_u8), 0..64)) {
        let mut acceptor = pair(SMALL).acceptor;
        for (kind, channel, length) in frames {
            acceptor.receive(&[kind, channel, length]);
            if [1, 2, 3, 10].contains(&kind) {
                acceptor.receive(&vec![b'x'; length.into()]);
            }
            acceptor.assert_within_limits();
        }
    }

    /// Every stream arrives complete, for any order of writes, reads and batches.
    #[test]
    fn streams_arrive_whole(
        steps in proptest::collection::vec((0..4_usize, 1..40_usize, 1..30_usize), 1..200),
        queued_max in 1..40_usize,
    ) {
        let limits = Limits { channel_window: 13, session_window: 29, channels_max: 4 };
        let mut dialer = Mux::new(SideRole::Dialer, limits, limits, queued_max);
        let mut acceptor = Mux::new(SideRole::Acceptor, limits, limits, queued_max);
        let ids = [(); 4].map(|()| open(&mut dialer).unwrap());
        let (mut sent, mut received) = ([const { Vec::new() }; 4], [const { Vec::<u8>::new() }; 4]);
        let mut next = 0_u8;
        for (at, length, limit) in steps {
            let bytes: Vec<u8> = (0..length).map(|_| { next = next.wrapping_add(1); next }).collect();
            let rest = write(&mut dialer, ids[at], bytes.clone()).len();
            sent[at].extend_from_slice(&bytes[..length - rest]);
            deliver_batch(&mut dialer, &mut acceptor, limit);
            if let Poll::Ready(Ok(bytes)) = read(&mut acceptor, ids[(at + length) % 4], limit) {
                received[(at + length) % 4].extend(bytes);
            }
            deliver_batch(&mut acceptor, &mut dialer, limit);
        }
        ids.iter().for_each(|id| dialer.finish(*id).unwrap());
        for _ in 0..10 {
            deliver_batch(&mut dialer, &mut acceptor, 1000);
            for (id, received) in ids.iter().zip(&mut received) {
                while let Poll::Ready(Ok(bytes)) = read(&mut acceptor, *id, 1000) && !bytes.is_empty() {
                    received.extend(bytes);
                }
            }
            deliver_batch(&mut acceptor, &mut dialer, 1000);
        }
        assert_eq!(received, sent);
        assert!(ids.iter().all(|id| read(&mut acceptor, *id, 1) == Poll::Ready(Ok(Vec::new()))));
    }
}

size::also_in_full!(a_million_hostile_opens_stay_within_the_bounds);
