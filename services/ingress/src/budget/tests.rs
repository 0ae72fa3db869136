//! The admission rule, the release of memory, and the default size.

use std::{future::pending, iter, path::Path};

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::*;

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

fn fill(account: &Account, bytes: usize) -> Vec<Reservation> {
    iter::from_fn(|| account.reserve(bytes).ok()).collect()
}

#[test]
fn each_client_gets_three_quarters_of_what_the_others_leave() {
    let budget = Budget::new(256 * MIB);
    let held = ["ada", "bob", "eve"].map(|name| fill(&budget.account(name), MIB));
    assert_eq!(held.each_ref().map(Vec::len), [144, 36, 9]);
    drop(held);
    assert_eq!(budget.used(), 0);
}

#[test]
fn sessions_pass_when_large_messages_are_rejected_and_small_calls_pass_when_sessions_are() {
    let budget = Budget::new(64 * MIB);
    let ada = budget.account("ada");
    let held = [fill(&ada, MIB), fill(&ada.clone().lasting(), 64 * KIB), fill(&ada, 64 * KIB)];
    assert_eq!(held.each_ref().map(Vec::len), [36, 96, 96]);
    assert_eq!(ada.reserve(1).unwrap_err(), Exhausted::Budget);
    assert!(budget.account("bob").reserve(KIB).is_ok());
}

#[test]
fn many_clients_together_stay_within_the_budget() {
    let budget = Budget::new(16 * MIB);
    let _held: Vec<_> = (0..1000).map(|client| fill(&budget.account(client), 4 * KIB)).collect();
    assert!((15 * MIB..=16 * MIB).contains(&budget.used()), "{}", budget.used());
}

#[test]
fn a_reservation_that_can_never_fit_is_too_large() {
    let why = Budget::new(16 * MIB).account("ada").reserve(usize::MAX).unwrap_err();
    assert_eq!(why, Exhausted::TooLarge { bytes: usize::MAX, bytes_max: 9 * MIB });
}

#[test]
fn a_part_has_its_own_limit_and_is_charged_to_the_whole() {
    let budget = Budget::new(64 * MIB);
    let (part, fair) = (budget.part(4 * MIB), budget.fair_part(4 * MIB));
    let held = [fill(&part.account("ada"), MIB), fill(&fair.account("ada"), MIB)];
    assert_eq!((held.each_ref().map(Vec::len), budget.used()), ([4, 2], 6 * MIB));
    assert_eq!(part.account("bob").reserve(MIB).unwrap_err(), Exhausted::Part);
    assert_eq!(fair.account("ada").reserve(MIB).unwrap_err(), Exhausted::Share);
    let _small = part.account("ada").reserve(16 * KIB).unwrap();
    assert_eq!((part.used(), budget.used()), (4 * MIB, 6 * MIB + 16 * KIB));
}

#[test]
fn held_bytes_may_overdraw_and_are_released_with_their_last_slice() {
    let budget = Budget::new(MIB);
    let slice = budget.account("ada").hold(Bytes::from(vec![0; 2 * MIB])).slice(..1);
    assert!(budget.account("bob").reserve(1).is_err());
    drop(slice);
    assert_eq!(budget.used(), 0);
}

#[test]
fn a_buffer_reserves_its_capacity_and_is_unchanged_by_a_failure() {
    let budget = Budget::new(MIB);
    let mut buffer = Buffer::new(budget.account("ada"));
    let sizes = [100, 1, 150].map(|bytes| buffer.extend(&vec![7; bytes], 300).map(|()| budget.used()));
    assert_eq!(sizes, [Ok(100), Ok(200), Ok(300)]);
    assert!(buffer.extend(&vec![0; MIB], MIB).is_err());
    assert_eq!((buffer.take(), budget.used()), (vec![7; 251], 0));
}

#[tokio::test(start_paused = true)]
async fn a_blocked_write_needs_memory_or_must_finish_within_the_grace_period() {
    let (budget, start) = (Budget::new(16 * MIB), Instant::now());
    let account = budget.account("ada");
    let slow = async {
        sleep(10 * STALL_GRACE).await;
        budget.used()
    };
    assert_eq!(account.while_blocked(MIB, slow).await, Ok(MIB));
    let _full = fill(&account, MIB);
    assert_eq!(account.while_blocked(MIB, sleep(STALL_GRACE / 2)).await, Ok(()));
    assert_eq!(account.while_blocked(MIB, pending::<()>()).await, Err(Exhausted::Budget));
    assert_eq!(start.elapsed(), STALL_GRACE * 23 / 2);
}

#[tokio::test(start_paused = true)]
async fn a_patient_reservation_waits_for_memory() {
    let account = Budget::new(16 * MIB).account("ada");
    let full = fill(&account, MIB);
    assert_eq!(account.reserve_within(MIB, STALL_GRACE).await.unwrap_err(), Exhausted::Budget);
    let release = async {
        sleep(STALL_GRACE / 2).await;
        drop(full);
    };
    assert!(tokio::join!(account.reserve_within(MIB, STALL_GRACE), release).0.is_ok());
}

#[test]
fn a_large_conversion_never_exceeds_its_reservation() {
    let budget = Budget::new(16 * MIB);
    let convert = |input_bytes, output_bytes| {
        let attempt = |limit| {
            assert!(limit == 256 * KIB || limit == budget.used(), "{limit} bytes are not reserved");
            (output_bytes <= limit).then(|| budget.used())
        };
        convert_within(input_bytes, || budget.account("ada").into_reservation(), attempt)
    };
    assert_eq!(convert(KIB, 100 * KIB), Ok(0));
    assert_eq!(convert(MIB, MIB + KIB), Ok(2 * MIB));
    assert_eq!(convert(KIB, 9 * MIB), Ok(9 * MIB));
    assert!(matches!(convert(KIB, 10 * MIB).unwrap_err().why, Exhausted::TooLarge { .. }));
    assert_eq!(budget.used(), 0);
}

#[test]
fn brackets_in_json_strings_are_not_counted() {
    let text = br#"["[{\"[,:\\",0]"#;
    assert_eq!(json_tree_bytes(text), text.len() + 320 + 160);
}

#[test]
fn the_memory_limit_is_the_lowest_of_all_sources() {
    let check = |files: &[(&str, &str)]| {
        process::lowest_limit(|path| {
            files.iter().find(|(name, _)| Path::new(name) == path).map(|(_, text)| (*text).to_owned())
        })
    };
    let host = ("/proc/meminfo", "MemTotal:  8 kB\nMemFree: 1 kB\n");
    let limits =
        ("/proc/self/limits", "Max data size  700  900  bytes\nMax address space  unlimited  unlimited");
    let (v1, v2) = (("/proc/self/cgroup", "4:cpu,memory:/hidden/a\n"), ("/proc/self/cgroup", "0::/a/b\n"));
    let (own, parent) =
        (("/sys/fs/cgroup/a/b/memory.max", "max\n"), ("/sys/fs/cgroup/a/memory.max", "600\n"));
    assert_eq!(check(&[]), None);
    assert_eq!(check(&[host, v2, own]), Some(8192));
    assert_eq!(check(&[host, limits]), Some(700));
    assert_eq!(check(&[host, limits, v2, own, parent]), Some(600));
    assert_eq!(check(&[host, v1, ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "500\n")]), Some(500));
}
