//! Checks each cell of `docs/reference/options.md`: every option and rule, against every way to make a call.
//!
//! A new way needs a driver, an entry in [`WAYS`], and a row in each table of the page. A new option or policy
//! key needs a probe, an entry in [`PROBES`], and a column. `QMESH_WAY=NAME` runs one row.

mod details;
mod external;
mod inventory;
mod probes;
mod scene;
mod ways;
mod worker;

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt as _, stream};

use self::{
    probes::{Cell, PROBES, Probe},
    scene::Scene,
    ways::{WAYS, Way},
};

const PAGE: &str = include_str!("../../../../docs/reference/options.md");

/// The cells of the page, by way and column.
fn documented() -> BTreeMap<(&'static str, &'static str), Cell> {
    let split =
        |line: &'static str| line.trim_matches('|').split('|').map(|cell| cell.trim().trim_matches('`'));
    let mut cells = BTreeMap::new();
    for table in PAGE.split("\n\n").filter(|block| block.starts_with("| Way |")) {
        for mut row in table.lines().skip(2).map(split) {
            let way = row.next().unwrap();
            for (column, text) in split(table.lines().next().unwrap()).skip(1).zip(row) {
                let (word, note) = text.split_once(' ').unwrap_or((text, ""));
                let is_explained = PAGE.contains(&format!("\n{}. **", note.trim_matches(['(', ')'])));
                let cell = match word {
                    "yes" => Cell::Yes,
                    "-" => Cell::NoMeans,
                    "refused" => Cell::Refused,
                    "no" if is_explained => Cell::No,
                    _ => panic!("{way}, {column}: `{text}` is unknown, or lacks the number of its exception"),
                };
                cells.insert((way, column), cell);
            }
        }
    }
    cells
}

fn probes_of(way: &Way) -> impl Iterator<Item = &'static Probe> {
    PROBES.iter().filter(|probe| probe.is_access || way.stands_for.is_none())
}

#[tokio::test]
async fn every_option_does_on_every_way_what_the_manual_says() {
    let page = documented();
    let probed: BTreeSet<_> =
        WAYS.iter().flat_map(|way| probes_of(way).map(|probe| (way.name, probe.column))).collect();
    let unmatched = &probed ^ &page.keys().copied().collect();
    assert!(unmatched.is_empty(), "only in the page, or only in the test: {unmatched:?}");

    let check_row = async |way: &'static Way| {
        let (scene, mut deviations) = (Box::pin(Scene::start(way)).await, BTreeMap::new());
        for Probe { column, run, .. } in probes_of(way) {
            let (found, expected) = (run(&scene).await, page[&(way.name, *column)]);
            if found.as_ref().ok() != Some(&expected)
                && !(found == Err(scene::Stop::NoMeans) && expected == Cell::NoMeans)
            {
                let deviation = format!("{}, {column}: expected {expected:?}, found {found:?}", way.name);
                println!("{deviation}");
                deviations.insert(column, deviation);
            }
        }
        (way, deviations)
    };
    let only = std::env::var("QMESH_WAY").ok().map(|name| Way::named(&name).name);
    let ways = WAYS.iter().filter(|way| only.is_none_or(|only| only == way.name));
    let rows: Vec<_> = stream::iter(ways).map(&check_row).buffer_unordered(12).collect().await;
    // On a busy host, the rows delay each other so much that their instances count as stalled, which changes
    // balancing and hedging. A cell therefore fails only if it also differs when its row runs alone.
    let mut confirmed = Vec::new();
    for (way, first) in rows.into_iter().filter(|(_, deviations)| !deviations.is_empty()) {
        let (_, mut second) = check_row(way).await;
        confirmed.extend(first.keys().filter_map(|column| second.remove(column)));
    }
    assert!(confirmed.is_empty(), "these cells differ from the manual: {confirmed:#?}");
}
