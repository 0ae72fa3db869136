//! Tests of a channel's two ends.

use proptest::{collection::vec, prelude::*};
use qmesh_test_support::golden;
use xxhash_rust::xxh3::xxh3_128;

use super::*;
use crate::config::MESSAGE_BYTES_MAX;

fn ids(numbers: impl Iterator<Item = u32>) -> Bytes {
    numbers.flat_map(|number| xxh3_128(&number.to_le_bytes()).to_le_bytes()).collect()
}

#[test]
fn a_list_that_differs_by_one_id_costs_a_hundredth() {
    let mut compressor = Compressor::default();
    compressor.compress(ids(0..1000), Instant::now());
    let changed = ids((0..1001).filter(|number| *number != 500));
    assert!(compressor.compress(changed, Instant::now()).len() < 160);
}

#[test]
fn small_messages_leave_no_history() {
    let mut compressor = Compressor::default();
    assert_eq!(compressor.compress(ids(0..31), Instant::now()), ids(0..31));
    assert_eq!(compressor.reset_at(), None);
}

#[test]
fn a_reset_frees_both_histories() {
    let now = Instant::now();
    let mut compressor = Compressor::default();
    let mut decompressor = Decompressor::default();
    decompressor.decompress(compressor.compress(ids(0..100), now)).unwrap();
    assert_eq!(compressor.reset_at(), Some(now + HISTORY_IDLE_MAX));
    assert_eq!(decompressor.decompress(compressor.reset()), Ok(None));
    assert_eq!((compressor.history.0.capacity(), decompressor.history.0.capacity()), (0, 0));
    assert_eq!(compressor.reset_at(), None);
}

#[test]
fn a_frame_that_inflates_beyond_a_message_is_rejected() {
    let frame = zstd::bulk::compress(&vec![0; MESSAGE_BYTES_MAX + 1], 1).unwrap();
    let received = [&HEADER[..], &frame].concat().into();
    assert_eq!(Decompressor::default().decompress(received), Err(Rejection::Bomb));
}

#[test]
fn a_frame_is_rejected_without_its_history() {
    let mut compressor = Compressor::default();
    compressor.compress(ids(0..100), Instant::now());
    let second = compressor.compress(ids(0..101), Instant::now());
    assert_eq!(Decompressor::default().decompress(second), Err(Rejection::Malformed));
}

#[test]
fn the_vectors_decode() {
    let vectors = golden::section("compression");
    let mut decompressor = Decompressor::default();
    let mut decode = |name: &str| decompressor.decompress(vectors[name].clone().into()).unwrap();
    let probe = Bytes::from(golden::all()["liveness_probe"].clone());
    assert_eq!(decode("compressed"), Some(probe.clone()));
    assert_eq!(decode("compressed_again"), Some(probe));
    assert_eq!(decode("compression_reset"), None);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn messages_arrive_unchanged_within_a_bounded_history(
        lists in vec((0..500_u32, 0..4000_u32, prop::bool::weighted(0.1)), 1..20),
    ) {
        let mut compressor = Compressor::default();
        let mut decompressor = Decompressor::default();
        for (first, count, resets) in lists {
            let message = ids(first..first + count);
            let sent = compressor.compress(message.clone(), Instant::now());
            prop_assert_eq!(decompressor.decompress(sent), Ok(Some(message)));
            prop_assert!(decompressor.history.0.capacity() <= HISTORY_BYTES_MAX);
            if resets {
                prop_assert_eq!(decompressor.decompress(compressor.reset()), Ok(None));
            }
        }
    }
}
