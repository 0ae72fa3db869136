//! The state file on a simulated disk.

mod damage;

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use qmesh::durable::{Action, Applied, Operation, StoredReply, Write};
use qmesh_test_support::size;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::open_file::OpenFile;
use crate::{embedded::file::Disk, testing::Disk as FakeDisk};

fn apply(file: &OpenFile, key: u8, action: Action) -> Option<Applied> {
    file.commit(vec![Operation { key: Arc::from(key.to_string()), action }]).ok()?.pop()
}

#[test]
fn a_power_cut_loses_no_confirmed_write_and_tears_none() {
    let (mut rng, mut disk) = (StdRng::seed_from_u64(1), FakeDisk::default());
    let mut file = OpenFile::create(Disk::new(disk.clone()), "s").unwrap();
    let (mut confirmed, mut number) = (BTreeMap::new(), 0_u64);
    for _ in 0..size::of(4, 40) {
        disk.fail_sync(rng.random_range(1..40));
        let (key, unknown, old_token) = loop {
            let key = rng.random_range(0..8);
            let Some(Applied::Claimed(token, record)) = apply(&file, key, Action::Claim) else {
                panic!("no claim")
            };
            assert_eq!(record.as_ref(), confirmed.get(&key));
            // Large records go past the journal.
            let length = if rng.random_ratio(1, 8) { 600_000 } else { rng.random_range(0..9000) };
            number += 1;
            let record = Bytes::from([&number.to_le_bytes()[..], &vec![7; length]].concat());
            let replies = vec![StoredReply { id: number.to_string(), expires: 1, bytes: Bytes::new() }];
            let rows = [("number".to_owned(), Some(record.slice(..8)))].into();
            let write =
                Write { record: Some(record.clone()), due: Some(number), replies, rows, clears_rows: false };
            match apply(&file, key, Action::Write(token, write)) {
                Some(applied) => assert_eq!(applied, Applied::Done),
                None => break (key, record, token),
            }
            confirmed.insert(key, record);
        };
        disk = disk.after_power_cut(&mut rng);
        file = OpenFile::open(Disk::new(disk.clone()), "s").unwrap();
        assert_eq!(apply(&file, key, Action::Check(old_token)), Some(Applied::Fenced));
        let tables = file.tables();
        if tables.reply(&key.to_string(), &number.to_string()).unwrap().is_some() {
            confirmed.insert(key, unknown);
        }
        for (key, record) in &confirmed {
            assert_eq!(tables.record(&key.to_string()).unwrap().as_ref(), Some(record));
            assert_eq!(
                tables.rows(&key.to_string(), "", 9).unwrap(),
                [("number".to_owned(), record.slice(..8))]
            );
        }
        assert_eq!(tables.due((0, ""), u64::MAX >> 1, 100).unwrap().len(), confirmed.len());
    }
}

#[test]
fn the_file_of_another_service_is_rejected() {
    let disk = FakeDisk::default();
    drop(OpenFile::create(Disk::new(disk.clone()), "a").unwrap());
    let error = OpenFile::open(Disk::new(disk), "b").err().unwrap().to_string();
    assert!(error.contains("another service"), "{error}");
}

size::also_in_full!(a_power_cut_loses_no_confirmed_write_and_tears_none);
