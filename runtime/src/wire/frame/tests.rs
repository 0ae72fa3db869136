//! Tests framing with arbitrarily split input.

use bytes::BufMut;
use futures_util::FutureExt as _;
use proptest::{collection::vec, prelude::*};

use super::*;
use crate::fuzzing::{Peer, all_frames};

type ReadResult = (Vec<(u8, Vec<u8>)>, Option<FrameError>);

/// Reads `bytes` from a peer that sends them in pieces of the sizes in `pieces`. Returns all frames, and the
/// error that stopped the reading, if any.
fn read_in_pieces(bytes: &[u8], pieces: &[usize], limit: usize) -> ReadResult {
    let frames = all_frames(Peer::frames_in(bytes, pieces, limit));
    let (seen, error) = frames.now_or_never().expect("the peer never waits");
    (seen.into_iter().map(|(kind, payload)| (kind, payload.to_vec())).collect(), error)
}

fn two_frames() -> BytesMut {
    let mut bytes = BytesMut::new();
    put(&mut bytes, kind::CALL, |buffer| {
        put_varint(buffer, 300);
        buffer.put_slice(b"hi");
    });
    put(&mut bytes, kind::CANCEL, |buffer| put_varint(buffer, 7));
    bytes
}

#[test]
fn the_bytes_of_frames_never_change() {
    assert_eq!(two_frames().to_vec(), b"\x20\x00\x00\x00\x04\xac\x02hi\x22\x00\x00\x00\x01\x07");
}

#[test]
fn frames_are_read_however_they_are_split() {
    let bytes = two_frames();
    let whole = vec![(kind::CALL, b"\xac\x02hi".to_vec()), (kind::CANCEL, vec![7])];
    for piece in 1..=bytes.len() {
        assert_eq!(read_in_pieces(&bytes, &[piece], 16), (whole.clone(), None), "in pieces of {piece}");
    }
}

#[test]
fn an_end_in_the_middle_of_a_frame_is_an_error() {
    let bytes = two_frames();
    for cut in [1, HEADER_BYTES, bytes.len() - 1] {
        assert_eq!(read_in_pieces(&bytes[..cut], &[64], 16).1, Some(FrameError::Truncated), "cut at {cut}");
    }
}

#[test]
fn a_length_past_the_limit_is_refused_before_it_is_read() {
    let oversized_header = [kind::CALL, 0xff, 0xff, 0xff, 0xff];
    let large = FrameError::TooLarge { length: 0xffff_ffff, limit: 16 };
    assert_eq!(read_in_pieces(&oversized_header, &[64], 16), (vec![], Some(large)));
}

#[tokio::test]
async fn frames_before_one_that_is_too_large_are_read_first() {
    let mut bytes = two_frames().to_vec();
    bytes.extend([kind::CALL, 0xff, 0xff, 0xff, 0xff]);
    let mut frames = Peer::frames_in(&bytes, &[64], 16);
    let mut chunk = frames.next().await.unwrap().unwrap();
    assert_eq!(std::iter::from_fn(|| chunk.next()).count(), 2);
    assert!(matches!(frames.next().await, Err(FrameError::TooLarge { .. })));
}

#[test]
fn varints_round_trip_and_unterminated_ones_are_rejected() {
    for value in [0, 1, 127, 128, 300, 0x3fff, 0x4000, u64::from(u32::MAX), u64::MAX] {
        let mut bytes = BytesMut::new();
        put_varint(&mut bytes, value);
        assert_eq!(take_varint(&mut &bytes[..], 0), Ok(value));
        let mut of_protobuf = BytesMut::new();
        encode_varint(value, &mut of_protobuf);
        assert_eq!(bytes, of_protobuf);
    }
    assert_eq!(take_varint(&mut &[0xff; 11][..], 9), Err(FrameError::Malformed(9)));
    assert_eq!(take_varint(&mut &[][..], 9), Err(FrameError::Malformed(9)));
}

fn written(frames: &[(u8, Vec<u8>)]) -> BytesMut {
    let mut bytes = BytesMut::new();
    for (kind, payload) in frames {
        put(&mut bytes, *kind, |buffer| buffer.put_slice(payload));
    }
    bytes
}

proptest! {
    #[test]
    fn any_split_yields_the_frames_that_were_written(
        frames in vec((any::<u8>(), vec(any::<u8>(), 0..50)), 0..20),
        pieces in vec(1_usize..40, 1..10),
    ) {
        prop_assert_eq!(read_in_pieces(&written(&frames), &pieces, 50), (frames, None));
    }

    #[test]
    fn frames_with_equal_headers_are_read_however_they_are_split(
        frames in vec((0_u8..2, vec(0_u8..2, 0..3)), 0..60),
        pieces in vec(1_usize..100, 1..10),
    ) {
        prop_assert_eq!(read_in_pieces(&written(&frames), &pieces, 50), (frames, None));
    }

    #[test]
    fn frames_are_read_up_to_a_truncation_or_an_oversized_length(
        frames in vec((any::<u8>(), vec(any::<u8>(), 0..50)), 0..10),
        last in (any::<u8>(), 51_u32..),
        keep in any::<prop::sample::Index>(),
        pieces in vec(1_usize..40, 1..10),
    ) {
        let mut bytes = written(&frames);
        let keep = keep.index(bytes.len() + 1);
        let (seen, error) = read_in_pieces(&bytes[..keep], &pieces, 50);
        prop_assert_eq!(&frames[..seen.len()], &seen[..]);
        let rest = keep - written(&seen).len();
        prop_assert_eq!(error, (rest > 0).then_some(FrameError::Truncated));

        bytes.put_u8(last.0);
        bytes.put_u32(last.1);
        let large = FrameError::TooLarge { length: last.1 as usize, limit: 50 };
        prop_assert_eq!(read_in_pieces(&bytes, &pieces, 50), (frames, Some(large)));
    }

    #[test]
    fn any_number_is_a_varint(value: u64) {
        let mut bytes = BytesMut::new();
        put_varint(&mut bytes, value);
        let mut rest = &bytes[..];
        prop_assert_eq!(take_varint(&mut rest, 0), Ok(value));
        prop_assert!(rest.is_empty());
        for cut in 0..bytes.len() {
            prop_assert_eq!(take_varint(&mut &bytes[..cut], 0), Err::<u64, _>(FrameError::Malformed(0)));
        }
    }
}
