//! Tests of the embedded store on a disk that corrupts data.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use qmesh_services::mailbox::{Mailboxes, Message, Receive, Settings};
use qmesh_store::{
    Embedded, Verification,
    checksums::is_sound,
    mailbox::{Batch, Row, RowKey, Store as _, StoreError},
    testing::{Corruption, Disk, DiskState, PAGE, TABLES, apply, bytes_of, disk_with, key, set, used_pages},
};
use qmesh_test_support::size;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::node_on;

const MAILBOXES: [&str; 3] = ["post", "post/a", "post/b"];

type Rows = BTreeMap<RowKey, Row>;

/// The bytes of a store file, and the rows and messages that it should contain.
struct Sample {
    bytes: Vec<u8>,
    rows: Rows,
    /// The payload of each message that has a receipt and is not acknowledged, by id.
    unacked: BTreeMap<String, Bytes>,
    /// The offsets of the pages in use: the file header, the journal's records, and the non-empty table
    /// pages.
    used: Vec<usize>,
}

fn find(bytes: &[u8], text: &[u8]) -> usize {
    bytes.windows(text.len()).rposition(|window| window == text).unwrap()
}

async fn rows_on(disk: &Disk) -> Result<Rows, StoreError> {
    let (mut store, mut reads) = (disk.open_existing()?, Vec::new());
    for mailbox in store.mailboxes().await? {
        let rows = store.load(&mailbox).await?.into_iter();
        reads.extend(rows.map(|row| RowKey { mailbox: mailbox.as_str().into(), seq: row.seq }));
    }
    let rows = store.apply(Batch { reads: reads.clone(), ..Batch::default() }).await?.rows;
    Ok(reads.into_iter().zip(rows.into_iter().map(Option::unwrap)).collect())
}

/// Salvages a file with these bytes. Returns the verification report and the rows that were recovered.
async fn salvaged(bytes: Vec<u8>) -> (Verification, Rows) {
    let new = disk_with(Vec::new());
    let verification = disk_with(bytes).salvage_into(&new);
    (verification, rows_on(&new).await.unwrap())
}

/// Returns three sample files: one from a crash after a table commit, one from a crash after journal writes,
/// and one from a clean shutdown.
async fn samples() -> Vec<Sample> {
    let (disk, mut rng) = (disk_with(Vec::new()), StdRng::seed_from_u64(5));
    let (node, mut unacked, mut samples) = (node_on(&disk).await, BTreeMap::new(), Vec::new());
    let mail = Mailboxes::new(&node);
    mail.configure("post/a", Settings::default().sender("node/shop")).await.unwrap();
    let rounds = [(100, Some(270_000)), (20, None)];
    for (count, last) in rounds {
        for delivery in mail.fetch(Receive::of("post").prefetch(5), Duration::ZERO).await.unwrap() {
            unacked.remove(&delivery.id);
            delivery.ack().await.unwrap();
        }
        let sizes = Vec::from_iter((0..count).map(|_| [20, 300, 900, 900, 2500][rng.random_range(0..5)]));
        for (number, size) in sizes.into_iter().chain(last).enumerate() {
            // The large payload is mostly zeros, so that it does not attract most of the corruption.
            let mut payload = Vec::from_iter((0..size.min(5000)).map(|_| rng.random::<u8>()));
            payload.resize(size, 0);
            let receipt = mail.send(Message::to(MAILBOXES[number % 3], payload.clone())).await.unwrap();
            unacked.insert(receipt.id, Bytes::from(payload));
        }
        samples.push(Sample::new(bytes_of(&disk), &unacked).await);
    }
    node.shutdown().await;
    samples.push(Sample::new(bytes_of(&disk), &unacked).await);
    samples
}

impl Sample {
    async fn new(bytes: Vec<u8>, unacked: &BTreeMap<String, Bytes>) -> Self {
        let used = used_pages(&bytes, &bytes[40..48]);
        let sample = Self {
            rows: rows_on(&disk_with(bytes.clone())).await.unwrap(),
            bytes,
            unacked: unacked.clone(),
            used,
        };
        assert_eq!(sample.count_quarantined(&disk_with(sample.bytes.clone())).await, 0);
        sample
    }

    fn corrupted_by(&self, corruption: &Corruption) -> Vec<u8> {
        corruption.apply(&self.bytes)
    }

    /// Checks that a node either delivers each message unchanged or has a dead letter for it that is marked
    /// as damaged. Returns the number of those dead letters.
    async fn count_quarantined(&self, disk: &Disk) -> usize {
        let (node, mut unacked, mut damaged_letters) = (node_on(disk).await, self.unacked.clone(), 0);
        let mail = Mailboxes::new(&node);
        for mailbox in MAILBOXES {
            for _ in 0..2 {
                for delivery in mail.fetch(Receive::of(mailbox).prefetch(100), Duration::ZERO).await.unwrap()
                {
                    assert!(unacked.remove(&delivery.id).as_ref() == Some(&delivery.payload));
                    delivery.ack().await.unwrap();
                }
            }
            let dead = mail.peek(&format!("{mailbox}.dead"), u32::MAX).await.unwrap();
            assert!(dead.iter().all(|letter| letter.dead.as_ref().unwrap().detail.contains("damaged")));
            damaged_letters += dead.len();
        }
        assert!(
            unacked.len() <= damaged_letters,
            "{} are missing, and {damaged_letters} are marked as damaged",
            unacked.len()
        );
        node.shutdown().await;
        damaged_letters
    }
}

/// This test has no power cuts, so corruption cannot be mistaken for a torn write. Every loss must therefore
/// be reported.
#[tokio::test(start_paused = true)]
async fn after_any_damage_each_message_is_unchanged_or_its_loss_is_reported() {
    let (samples, mut rng) = (samples().await, StdRng::seed_from_u64(6));
    let (mut refused, mut quarantined) = (0, 0);
    let count = size::of(60, 1000);
    for number in 0..count {
        let sample = &samples[number % samples.len()];
        let corruption = Corruption::random(sample.bytes.len(), &sample.used, &mut rng);
        let (case, disk) =
            (format!("damage {number}: {corruption:?}"), disk_with(sample.corrupted_by(&corruption)));
        match rows_on(&disk).await {
            Ok(rows) => {
                assert!(rows.keys().eq(sample.rows.keys()), "{case}");
                let changed = Vec::from_iter(rows.iter().filter(|(key, row)| sample.rows[key] != **row));
                assert!(changed.iter().all(|(_, row)| !is_sound(row)), "{case}");
                quarantined += usize::from(!changed.is_empty());
                if !changed.is_empty() && quarantined % 25 == 0 {
                    let found = salvaged(sample.corrupted_by(&corruption)).await.0;
                    assert_eq!(
                        (found.problems.len(), found.damaged_rows),
                        (0, changed.len() as u64),
                        "{case}"
                    );
                    sample.count_quarantined(&disk_with(sample.corrupted_by(&corruption))).await;
                }
            }
            Err(why) => {
                assert!(why.to_string().contains("`qmesh mailbox verify mailboxes.db`"), "{case}: {why}");
                assert!(
                    disk.0.lock().cached == sample.corrupted_by(&corruption),
                    "{case}: the file has changed"
                );
                refused += 1;
                if refused % 25 == 0 {
                    let (found, rows) = salvaged(sample.corrupted_by(&corruption)).await;
                    assert!(!found.problems.is_empty() && found.sound_rows == rows.len() as u64, "{case}");
                }
            }
        }
    }
    assert!(
        usize::min(refused, quarantined) > count * 15 / 100,
        "{refused} refused, {quarantined} with quarantined rows"
    );
}

#[tokio::test(start_paused = true)]
async fn salvage_loses_only_the_rows_in_a_zeroed_page_or_truncated_tail() {
    let sample = samples().await.remove(1);
    let payloads = Vec::from_iter(sample.unacked.values().map(|payload| {
        let contains_payload = |row: &&Row| row.body.windows(20).take(100).any(|part| part == &payload[..20]);
        sample.rows.values().find(contains_payload).unwrap()
    }));
    // The first byte of a redb branch page is 2.
    let pages = Vec::from_iter(sample.used.iter().copied().filter(|page| sample.bytes[*page] == 2));
    assert!(pages.iter().any(|page| *page > TABLES), "the tables must contain a B-tree branch page");
    let pages = pages.into_iter().chain([TABLES]).chain(sample.used.iter().copied().step_by(4));
    let zeroed = pages.map(|page| (Corruption::Zero(page..page + PAGE), payloads.len() - 12));
    let last = sample.used[sample.used.len() - 2];
    for (corruption, at_least) in zeroed.chain([(Corruption::Truncate(last), payloads.len() / 2)]) {
        let (found, rows) = salvaged(sample.corrupted_by(&corruption)).await;
        let bodies = BTreeSet::from_iter(rows.values().map(|row| &row.body));
        let kept = payloads.iter().filter(|row| bodies.contains(&row.body)).count();
        assert!(kept >= at_least, "{corruption:?}: {kept} of {}", payloads.len());
        assert!(kept == payloads.len() || !found.is_sound(), "{corruption:?}");
        assert!(
            rows.keys().all(|key| sample.rows.contains_key(key)) && rows.values().all(is_sound),
            "{corruption:?}"
        );
    }
}

/// Returns a disk whose journal has three synced batches, and the disk's bytes before each batch.
async fn three_batches() -> (Disk, Vec<Vec<u8>>) {
    let (disk, mut before) = (disk_with(Vec::new()), Vec::new());
    let mut store = disk.open().unwrap();
    for at in 1..=3 {
        before.push(bytes_of(&disk));
        apply(&mut store, vec![(key("a", at), set("entry", Some(vec![7; 2000].into())))], &[]).await;
    }
    (disk_with(bytes_of(&disk)), before)
}

#[tokio::test]
async fn a_stale_sector_counts_as_a_torn_write_only_in_the_last_batch() {
    let (disk, before) = three_batches().await;
    let with_stale_sector = |sector: usize, batch: usize| {
        let (mut bytes, range) = (bytes_of(&disk), PAGE + sector * 512..PAGE + (sector + 1) * 512);
        bytes[range.clone()].copy_from_slice(&before[batch][range]);
        disk_with(bytes)
    };
    assert_eq!(rows_on(&with_stale_sector(10, 2)).await.unwrap().len(), 2);
    assert!(
        rows_on(&with_stale_sector(6, 1))
            .await
            .unwrap_err()
            .to_string()
            .contains("records of the journal are lost")
    );
}

#[tokio::test]
async fn a_file_that_lost_its_latest_table_commit_is_rejected() {
    let disk = disk_with(Vec::new());
    let mut store = disk.open().unwrap();
    let before = bytes_of(&disk);
    apply(&mut store, vec![(key("a", 1), set("entry", Some(vec![7; 300_000].into())))], &[]).await;
    let mut bytes = bytes_of(&disk);
    bytes[TABLES..][..PAGE].copy_from_slice(&before[TABLES..][..PAGE]);
    assert!(rows_on(&disk_with(bytes)).await.unwrap_err().to_string().contains("latest commit"));
}

#[tokio::test(start_paused = true)]
async fn a_power_cut_during_quarantine_never_hides_a_damaged_row() {
    let (sample, mut rng) = (samples().await.remove(0), StdRng::seed_from_u64(7));
    let payload = sample.unacked.values().find(|payload| payload.len() > 5000).unwrap();
    let bytes = sample.corrupted_by(&Corruption::Flip(find(&sample.bytes, &payload[..20]), 1));
    let disk = |fails_at| {
        Disk(Arc::new(Mutex::new(DiskState {
            cached: bytes.clone(),
            synced: bytes.clone(),
            fails_at,
            ..DiskState::default()
        })))
    };
    let mut opened = 0;
    for disk in (1..).map(|sync| disk(Some(sync))).take_while(|disk| disk.open_existing().is_err()) {
        match rows_on(&disk.after_power_cut(&mut rng)).await {
            Ok(rows) => {
                assert_eq!(
                    (rows.len(), rows.values().filter(|row| !is_sound(row)).count()),
                    (sample.rows.len(), 1)
                );
                opened += 1;
            }
            Err(why) => assert!(why.to_string().contains("is damaged"), "{why}"),
        }
    }
    assert!(opened > 4, "{opened}");
}

#[tokio::test]
async fn a_page_that_changes_under_an_open_store_fails_its_read_and_the_store_opens_again() {
    let directory = tempfile::tempdir().unwrap();
    let (path, first) = (directory.path().join("file"), key("a", 0));
    let mut store = Embedded::file(&path);
    store.open(None).await.unwrap();
    // The body of the first row is larger than redb's cache.
    let large = Bytes::from([b"100-EUR", &vec![0; 40 << 20][..]].concat());
    apply(
        &mut store,
        vec![(first.clone(), set("\u{1}", Some(large))), (key("b", 0), set("\u{1}", None))],
        &[],
    )
    .await;
    let mut bytes = std::fs::read(&path).unwrap();
    let at = (0..bytes.len()).step_by(PAGE).find_map(|page| {
        bytes[page..][..64].windows(7).position(|text| text == b"100-EUR").map(|at| page + at)
    });
    bytes[at.unwrap()] = b'9';
    std::fs::write(&path, bytes).unwrap();
    let read = store.apply(Batch { reads: vec![first.clone()], ..Batch::default() }).await;
    assert!(read.map(drop).unwrap_err().to_string().contains("has changed on the disk"));
    store.open(None).await.unwrap();
    let rows = apply(&mut store, Vec::new(), &[first, key("b", 0)]).await;
    let entries = Vec::from_iter(rows.into_iter().map(|row| row.unwrap().0));
    assert_eq!(entries, ["", "\u{1}"], "a damaged row that has no checksum must be read with an empty entry");
}

#[tokio::test]
async fn files_of_earlier_formats_are_verified_and_refused_if_damaged() {
    for packed in [
        &include_bytes!("../mailboxes-1.db.zst")[..],
        include_bytes!("../mailboxes-2.db.zst"),
        include_bytes!("../mailboxes-3.db.zst"),
    ] {
        let bytes = zstd::decode_all(packed).unwrap();
        let (found, rows) = salvaged(bytes.clone()).await;
        assert!(found.is_sound() && rows == rows_on(&disk_with(bytes.clone())).await.unwrap(), "{found:?}");
        let (mut in_journal, mut in_tables) = (bytes.clone(), bytes.clone());
        in_journal[PAGE + 20] ^= 1;
        for at in (TABLES..bytes.len()).filter(|at| bytes[*at..].starts_with(b"node/ada")) {
            in_tables[at] ^= 1;
        }
        for damaged in [in_journal, in_tables, bytes[..3 << 20].to_vec(), Vec::new()] {
            let why = rows_on(&disk_with(damaged)).await.unwrap_err();
            assert!(why.to_string().contains("is damaged"), "{why}");
        }
        // The rows of the earlier formats have no checksums of their own.
        let upgraded = disk_with(bytes);
        rows_on(&upgraded).await.unwrap();
        let at = find(&bytes_of(&upgraded), &[7; 8000]);
        upgraded.0.lock().cached[at] ^= 1;
        let after = rows_on(&upgraded).await.unwrap();
        assert_eq!((after.len(), after.values().filter(|row| !is_sound(row)).count()), (rows.len(), 1));
    }
}

size::also_in_full!(after_any_damage_each_message_is_unchanged_or_its_loss_is_reported);
