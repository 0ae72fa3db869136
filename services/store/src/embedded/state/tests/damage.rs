//! The state file on a disk that corrupts data.

use std::{fs, time::UNIX_EPOCH};

use bytes::Bytes;
use qmesh::durable::{Action, Applied, Row, StoredReply, Write};
use qmesh_test_support::size;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::apply;
use crate::{
    embedded::{
        Embedded,
        file::{self, Disk},
        is_damage,
        state::open_file::OpenFile,
    },
    mailbox::{Batch, Store as _},
    testing::{Corruption, Disk as FakeDisk, PAGE, TABLES, bytes_of, disk_with, key, set, used_pages},
};

/// Everything that a file answers.
#[derive(PartialEq)]
struct Answers {
    rows: Vec<Row>,
    due: Vec<(u64, String)>,
    expired: usize,
    owner: String,
}

struct Sample {
    bytes: Vec<u8>,
    used: Vec<usize>,
    answers: Answers,
}

fn open(disk: &FakeDisk) -> Result<OpenFile, redb::Error> {
    OpenFile::open(Disk::new(disk.clone()), "s")
}

fn answers(file: &OpenFile) -> Answers {
    let mut rows = Vec::new();
    let mut add = |row| {
        rows.push(row);
        true
    };
    file.export(&mut add).unwrap();
    let (owner, tables) = (file.swap_owner("", String::new()).unwrap(), file.tables());
    let (due, expired) = (tables.due((0, ""), 1 << 60, 1000).unwrap(), tables.expire(50, 1000).unwrap());
    tables.list("", 1000).unwrap().iter().for_each(|it| assert!(tables.record(&it.key).unwrap().is_some()));
    Answers { rows, due, expired, owner }
}

/// Writes an entity with a reminder, a reply and a row. A large record is mostly zeros.
fn write(file: &OpenFile, key: u8, length: usize, rng: &mut StdRng) -> Row {
    let Some(Applied::Claimed(token, _)) = apply(file, key, Action::Claim) else { panic!("no claim") };
    let mut record = Vec::from_iter((0..length.min(5000)).map(|_| rng.random::<u8>()));
    record.resize(length, 0);
    let (record, time) = (Bytes::from(record), rng.random_range(1..100));
    let replies = vec![StoredReply { id: format!("call {time}"), expires: time, bytes: record.slice(..20) }];
    let rows = [(format!("row {time}"), Some(record.slice(..20)))].into();
    let write = Write { record: Some(record.clone()), due: Some(time), replies, rows, clears_rows: false };
    assert_eq!(apply(file, key, Action::Write(token, write)), Some(Applied::Done));
    Row::Entity(key.to_string(), record, Some(time))
}

/// Files from a crash after a checkpoint, a crash after journal writes, and a shutdown. The fourth is the first
/// without the checkpoint in its head, as earlier versions left it.
fn samples() -> Vec<Sample> {
    let (disk, mut rng) = (disk_with(Vec::new()), StdRng::seed_from_u64(5));
    let file = OpenFile::create(Disk::new(disk.clone()), "s").unwrap();
    file.swap_owner("", "a mesh".to_owned()).unwrap();
    let mut confirmed = Vec::new();
    let mut round = |keys: std::ops::Range<u8>| {
        for key in keys {
            let length = if key == 99 { 270_000 } else { [20, 300, 900, 2500][rng.random_range(0..4)] };
            confirmed.push(write(&file, key, length, &mut rng));
        }
        (bytes_of(&disk), confirmed.clone())
    };
    let (first, second) = (round(0..100), round(100..120));
    drop(file);
    let earlier = (Corruption::Zero(44..60).apply(&first.0), first.1.clone());
    let sample = |(bytes, confirmed): (Vec<u8>, Vec<Row>)| {
        let answers = answers(&open(&disk_with(bytes.clone())).unwrap());
        assert!(confirmed.iter().all(|row| answers.rows.contains(row)) && answers.owner == "a mesh");
        assert_eq!((answers.rows.len(), answers.due.len()), (3 * confirmed.len(), confirmed.len()));
        Sample { used: used_pages(&bytes, &bytes[44..52]), bytes, answers }
    };
    [first, second, (bytes_of(&disk), confirmed), earlier].map(sample).into()
}

/// Returns whether the damaged file is refused.
fn check(sample: &Sample, corruption: &Corruption, verifies: bool) -> bool {
    let disk = disk_with(corruption.apply(&sample.bytes));
    let opened = open(&disk);
    match &opened {
        Ok(file) => assert!(answers(file) == sample.answers, "{corruption:?}"),
        Err(why) => {
            assert!(is_damage(why), "{corruption:?}: {why}");
            assert!(
                disk.0.lock().cached == corruption.apply(&sample.bytes),
                "{corruption:?} changed the file"
            );
        }
    }
    if verifies {
        let found = disk_with(corruption.apply(&sample.bytes)).salvage_into(&disk_with(Vec::new()));
        assert_eq!(found.is_sound(), opened.is_ok(), "{corruption:?}");
    }
    opened.is_err()
}

#[test]
fn after_any_damage_each_write_is_unchanged_or_a_loss_is_reported() {
    let (samples, mut rng, mut refused) = (samples(), StdRng::seed_from_u64(6), 0);
    let count = size::of(50, 1000);
    for (number, sample) in (0..count).zip(samples.iter().cycle()) {
        let corruption = Corruption::random(sample.bytes.len(), &sample.used, &mut rng);
        refused += usize::from(check(sample, &corruption, number % 25 == 0));
    }
    assert!((30..90).contains(&(100 * refused / count)), "{refused} refused");
    // These flags select the commit.
    for (sample, bit) in samples.iter().flat_map(|sample| [1, 2, 4].map(|bit| (sample, bit))) {
        check(sample, &Corruption::Flip(TABLES + 9, bit), false);
    }
}

#[test]
fn a_file_that_lost_its_latest_checkpoint_is_refused() {
    let disk = disk_with(Vec::new());
    let (file, before) = (OpenFile::create(Disk::new(disk.clone()), "s").unwrap(), bytes_of(&disk));
    write(&file, 1, 300_000, &mut StdRng::seed_from_u64(1));
    let mut bytes = bytes_of(&disk);
    bytes[TABLES..][..PAGE].copy_from_slice(&before[TABLES..][..PAGE]);
    assert!(open(&disk_with(bytes)).err().unwrap().to_string().contains("latest commit"));
}

#[test]
fn salvage_keeps_the_rows_of_other_pages_and_names_the_lost_keys() {
    let sample = samples().remove(1);
    let is_long = |row: &&Row| matches!(row, Row::Entity(_, record, _) if record.len() > 40);
    let Some(Row::Entity(_, record, _)) = sample.answers.rows[70..].iter().find(is_long) else {
        panic!("no entity")
    };
    let at = TABLES + sample.bytes[TABLES..].windows(20).position(|it| it == &record[20..40]).unwrap();
    for (corruption, problem, lost) in [
        (Corruption::Flip(at, 1), "entities between \"", 1..20),
        (Corruption::Flip(PAGE + 100, 1), "a change of \"100\"", 3..4),
        (Corruption::Flip(3, 1), "head", 0..1),
        (Corruption::Zero(0..PAGE), "journal", 60..61),
    ] {
        let new = disk_with(Vec::new());
        let found = disk_with(corruption.apply(&sample.bytes)).salvage_into(&new);
        assert!(found.has_entities && found.problems.concat().contains(problem), "{found:?}");
        let rows = answers(&open(&new).unwrap()).rows;
        assert!(rows.iter().all(|row| sample.answers.rows.contains(row)), "{corruption:?}");
        assert!(lost.contains(&(sample.answers.rows.len() - rows.len())), "{corruption:?}: {}", rows.len());
    }
}

#[test]
fn a_page_that_changes_under_an_open_file_fails_its_read() {
    let disk = disk_with(Vec::new());
    let file = OpenFile::create(Disk::new(disk.clone()), "s").unwrap();
    // The record is larger than redb's cache, and this run does not write its page.
    write(&file, 1, 33 << 20, &mut StdRng::seed_from_u64(1));
    let start = file.tables().record("1").unwrap().unwrap().slice(..20);
    drop(file);
    let file = open(&disk).unwrap();
    for page in disk.0.lock().cached[TABLES..].chunks_mut(PAGE) {
        page[12] ^= u8::from(page[..64].windows(20).any(|it| it == start));
    }
    assert!(file.tables().record("1").err().unwrap().to_string().contains("has changed on the disk"));
}

#[tokio::test]
async fn no_write_is_confirmed_after_an_older_copy_has_overwritten_the_open_file() {
    let directory = tempfile::tempdir().unwrap();
    let paths = ["state", "mail"].map(|name| directory.path().join(name));
    let state = file::create(&paths[0], |disk| OpenFile::create(disk, "s")).unwrap().unwrap();
    let mut mail = Embedded::file(&paths[1]);
    mail.open(None).await.unwrap();
    let Some(Applied::Claimed(token, _)) = apply(&state, 1, Action::Claim) else { panic!("no claim") };
    let mut confirmations = async || {
        let batch = Batch { changes: vec![(key("a", 1), set("entry", None))], ..Batch::default() };
        [apply(&state, 1, Action::Write(token, Write::default())).is_some(), mail.apply(batch).await.is_ok()]
    };
    assert_eq!(confirmations().await, [true; 2]);
    let copies = paths.each_ref().map(|path| fs::read(path).unwrap());
    let touch = |path| fs::File::options().write(true).open(path).unwrap().set_modified(UNIX_EPOCH).unwrap();
    paths.iter().for_each(touch);
    assert_eq!(confirmations().await, [true; 2]);
    paths.iter().zip(copies).for_each(|(path, copy)| fs::write(path, copy).unwrap());
    paths.iter().for_each(touch);
    assert_eq!(confirmations().await, [false; 2]);
}

/// A change of the owner commits the tables. That writes the head, and pages beyond the end of a truncated file.
#[tokio::test]
async fn a_commit_of_the_tables_does_not_hide_that_the_open_file_was_changed() {
    type Damage = fn(now: &[u8], before: &[u8]) -> Vec<u8>;
    let cases: [(&str, Damage); 3] = [
        ("cut in the journal", |now, _| now[..1 << 20].to_vec()),
        ("cut in the tables", |now, _| now[..TABLES + PAGE].to_vec()),
        ("overwritten with a copy", |_, before| before.to_vec()),
    ];
    for (case, damage) in cases {
        let directory = tempfile::tempdir().unwrap();
        let paths = ["state", "mail"].map(|name| directory.path().join(name));
        let state = file::create(&paths[0], |disk| OpenFile::create(disk, "s")).unwrap().unwrap();
        let mut mail = Embedded::file(&paths[1]);
        mail.open(None).await.unwrap();
        let Some(Applied::Claimed(token, _)) = apply(&state, 1, Action::Claim) else { panic!("no claim") };
        let write = || apply(&state, 1, Action::Write(token, Write::default())).is_some();
        let batch = || Batch { changes: vec![(key("a", 1), set("entry", None))], ..Batch::default() };
        let copies = paths.each_ref().map(|path| fs::read(path).unwrap());
        assert!(write() && mail.apply(batch()).await.is_ok());

        for (path, copy) in paths.iter().zip(copies) {
            fs::write(path, damage(&fs::read(path).unwrap(), &copy)).unwrap();
            fs::File::options().write(true).open(path).unwrap().set_modified(UNIX_EPOCH).unwrap();
        }
        let swapped =
            [state.swap_owner("", "mesh".into()).is_ok(), mail.swap_owner("", "mesh").await.is_ok()];
        let confirmed = [write(), mail.apply(batch()).await.is_ok()];
        assert_eq!([swapped, confirmed], [[false; 2]; 2], "{case}");
    }
}

size::also_in_full!(after_any_damage_each_write_is_unchanged_or_a_loss_is_reported);

#[test]
fn a_state_file_of_a_later_format_is_not_taken_for_damage() {
    let disk = FakeDisk::default();
    drop(OpenFile::create(Disk::new(disk.clone()), "s").unwrap());
    let mut bytes = bytes_of(&disk);
    // The format follows the magic, and the checksum follows the two ids.
    bytes[16] = 2;
    let checksum = xxhash_rust::xxh3::xxh3_64(&bytes[..36]);
    bytes[36..44].copy_from_slice(&checksum.to_le_bytes());
    let later = disk_with(bytes.clone());
    let error = open(&later).map(drop).unwrap_err();
    assert!(!is_damage(&error) && error.to_string().contains("a later version of qmesh"), "{error}");
    assert!(bytes_of(&later) == bytes, "the file has changed");
}
