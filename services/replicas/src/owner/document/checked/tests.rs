//! Compares the owner's document with plain yrs, and checks the bounds on its work.

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use yrs::{
    Array as _, ArrayPrelim, GetString as _, Map as _, Out, Text as _, encoding::write::Write as _,
    types::ToJson as _, updates::decoder::Decode as _,
};

use super::*;
use crate::{limits::within_memory, owner::document::structure::EARLIER_MERGE_BYTES_MAX};

const REBUILD: IfSlow = IfSlow::Rebuild { limit: CONFLICT_TIME_MAX };

fn receive(doc: &Doc, update: &[u8]) {
    doc.transact_mut().apply_update(yrs::Update::decode_v1(update).unwrap()).unwrap();
}

fn whole(doc: &Doc) -> Vec<u8> {
    doc.transact().encode_diff_v1(&StateVector::default())
}

fn content(doc: &Doc) -> (String, yrs::Any) {
    let (text, map) = (doc.get_or_insert_text("t"), doc.get_or_insert_map("m"));
    (text.get_string(&doc.transact()), map.to_json(&doc.transact()))
}

fn edit(doc: &Doc, rng: &mut StdRng) {
    let (text, map) = (doc.get_or_insert_text("t"), doc.get_or_insert_map("m"));
    let (transaction, key) = (&mut doc.transact_mut(), rng.random_range(0..3).to_string());
    let (length, number) = (text.len(transaction), rng.random::<u32>());
    let at = rng.random_range(0..=length);
    match (rng.random_range(0..8), map.get(transaction, &key)) {
        (0, _) => drop(map.insert(transaction, key, ArrayPrelim::from([number, 1, 2]))),
        (1 | 2, Some(Out::YArray(list))) => list.insert_range(transaction, 1, [number, 3]),
        (3 | 4, _) => text.remove_range(transaction, at, 3.min(length - at)),
        (5, _) => text.insert(transaction, 0, &number.to_string()),
        _ => text.insert(transaction, at, &format!("é{number}")),
    }
}

fn merge(doc: &mut CheckedDoc, update: &[u8], budget: Budget, if_slow: IfSlow) -> Result<Change, Error> {
    let applied = doc.merge(&update::parse(update, usize::MAX)?, false, budget, if_slow);
    applied.map(|it| it.change).map_err(Rejection::into_error)
}

#[test]
fn steps_and_rebuilds_give_the_content_of_plain_yrs() {
    for seed in 0..40 {
        let (rng, writers) = (&mut StdRng::seed_from_u64(seed), [1, 2, 3, 4].map(new_doc));
        let (mut owner, expected, reader) = (CheckedDoc::new(), new_doc(5), new_doc(6));
        let mut rebuilds = 0;
        for _ in 0..16 {
            let [writer, other] = [(); 2].map(|()| &writers[rng.random_range(0..4)]);
            receive(writer, &whole(other));
            (0..8).for_each(|_| edit(writer, rng));
            receive(&expected, &whole(writer));
            let budget = Budget::of_steps(rng.random_range(0..150));
            let change = match merge(&mut owner, &whole(writer), budget, REBUILD).unwrap() {
                Change::Update(change) => change,
                Change::Rebuilt => owner.snapshot().inspect(|_| rebuilds += 1).unwrap(),
                Change::None => continue,
            };
            let mut transaction = reader.transact_mut();
            steps::prepare(&mut transaction, &change).unwrap();
            transaction.apply_update(yrs::Update::decode_v1(&change).unwrap()).unwrap();
        }
        let late = new_doc(7);
        receive(&late, &owner.compacted().unwrap().0);
        assert!(rebuilds > 0, "seed {seed}");
        assert_eq!(content(&owner.doc).0, content(&expected).0, "seed {seed}");
        assert_eq!(
            [content(&reader), content(&late)],
            [content(&expected), content(&expected)],
            "seed {seed}"
        );
    }
}

/// A paste by client 1, with `deletions` single characters deleted.
fn paste(length: usize, deletions: u32) -> Vec<u8> {
    let mut update = b"\x01\x01\x01\x00\x04\x01\x01t".to_vec();
    update.write_string(&"x".repeat(length));
    update.extend([1, 1]);
    update.write_var(deletions);
    (0..deletions).flat_map(|at| [at * 100, 1]).for_each(|it| update.write_var(it));
    update
}

#[test]
fn deletions_in_a_long_run_do_not_copy_it_each_time_even_if_they_stop_halfway() {
    for (budget, is_applied) in [(Budget::unlimited(), true), (Budget::of_steps(3000), false)] {
        let (mut doc, update) = (CheckedDoc::load([&paste(200_000, 0)[..]]).unwrap(), paste(200_000, 2000));
        let allocated =
            allocation_counter::measure(|| match merge(&mut doc, &update, budget, IfSlow::Reject) {
                Ok(_) => assert!(is_applied && content(&doc.doc).0.len() == 198_000),
                Err(error) => assert!(!is_applied && matches!(error, Error::Limit(_)), "{error}"),
            });
        assert!(allocated.bytes_total < 40 << 20, "{allocated:?}");
    }
}

#[test]
fn a_rebuild_does_not_repeat_the_known_start_of_a_block() {
    let (writers, mut updates) = ([1, 2, 3].map(new_doc), Vec::new());
    let all = new_doc(4);
    for word in ["hé😀", " world", "!"] {
        for writer in &writers {
            let root = writer.client_id().to_string();
            if root == "1" {
                writer.get_or_insert_array(root).push_back(&mut writer.transact_mut(), word);
            } else {
                writer.get_or_insert_text(root).push(&mut writer.transact_mut(), word);
            }
            receive(&all, &whole(writer));
        }
        updates.push(whole(&all));
    }
    for steps in 0..3 {
        let mut doc = CheckedDoc::new();
        for update in &updates {
            merge(&mut doc, update, Budget::of_steps(steps), REBUILD).unwrap();
            assert_eq!(doc.snapshot().unwrap(), update);
        }
    }
}

#[test]
fn splits_that_yrs_would_undo_add_up_over_updates() {
    let send = |doc: &mut CheckedDoc, update: &[u8]| merge(doc, update, Budget::unlimited(), IfSlow::Reject);
    // Each item has its origin in the run, and lands after it. Returns how many are accepted.
    let split = |doc: &mut CheckedDoc| {
        let updates = (0..400_u32).map(|at| {
            let mut update = vec![1, 1];
            update.write_var(at + 2);
            update.extend([0, 0x84, 1]);
            update.write_var(at);
            [&update[..], b"\x01y\0"].concat()
        });
        updates.take_while(|update| send(doc, update).is_ok()).count()
    };
    let [mut long, mut short] = [4 << 20, 401].map(|it| CheckedDoc::load([&paste(it, 0)[..]]).unwrap());
    // Each split of the long run costs 12 MiB.
    let fitting = within_memory(EARLIER_MERGE_BYTES_MAX) / (12 << 20);
    assert!((1..=2).contains(&(split(&mut long) as u64 - fitting)));
    assert_eq!(split(&mut short), 400);
    let (_, mut short) = short.compacted().unwrap();
    assert!(matches!(send(&mut short, &paste(4 << 20, 0)), Err(Error::Limit(_))));
}

#[test]
fn concurrent_appends_are_accepted_one_by_one_and_as_a_whole() {
    for clients in [[1, 2], [2, 1]] {
        let (writers, mut doc) = (clients.map(new_doc), CheckedDoc::new());
        for _ in 0..300 {
            let updates = [(&writers[0], 1), (&writers[1], 250)].map(|(writer, count)| {
                let (list, mut transaction) = (writer.get_or_insert_array("a"), writer.transact_mut());
                let end = list.len(&transaction);
                list.insert_range(&mut transaction, end, vec![true; count]);
                transaction.encode_update_v1()
            });
            for update in updates {
                merge(&mut doc, &update, Budget::unlimited(), IfSlow::Reject).unwrap();
                writers.iter().for_each(|writer| receive(writer, &update));
            }
        }
        let (snapshot, _) = doc.compacted().unwrap();
        merge(&mut CheckedDoc::new(), &snapshot, Budget::unlimited(), IfSlow::Reject).unwrap();
    }
}

#[test]
fn items_of_a_lower_client_separate_a_run_whatever_their_right_origin() {
    let trailing = b"\x01\x01\x02\x00\x04\x01\x01t\x01z\x00";
    let mut doc = CheckedDoc::load([&paste(1 << 20, 0)[..], trailing]).unwrap();
    let items = (0..100).flat_map(|at| [0xc4, 1, at, 2, 0, 1, b'y']);
    let update = Vec::from_iter([1, 100, 0, 0].into_iter().chain(items).chain([0]));
    merge(&mut doc, &update, Budget::unlimited(), IfSlow::Reject).unwrap();
    assert!(content(&doc.doc).0.starts_with(&"xy".repeat(100)));
}
