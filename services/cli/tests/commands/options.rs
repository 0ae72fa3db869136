//! Checks each cell of `docs/reference/options.md`: every option and rule, against every way to make a call.
//!
//! A new way needs a driver, an entry in [`WAYS`], and a row in each table of the page. A new option or policy
//! key needs a probe, an entry in [`PROBES`], and a column. Each row is a test.

mod details;
mod external;
mod inventory;
mod probes;
mod scene;
mod ways;
mod worker;

use std::collections::{BTreeMap, BTreeSet};

use qmesh_test_support::clock;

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

#[test]
fn each_cell_of_the_page_has_a_way_and_a_probe() {
    let page = documented();
    let probed: BTreeSet<_> =
        WAYS.iter().flat_map(|way| probes_of(way).map(|probe| (way.name, probe.column))).collect();
    let unmatched = &probed ^ &page.keys().copied().collect();
    assert!(unmatched.is_empty(), "only in the page, or only in the test: {unmatched:?}");
}

/// Checks that every option does on this way what the page says.
async fn check_row(way: &'static Way) {
    // In real time, a busy host would make instances count as stalled, which changes balancing and hedging.
    clock::run_while_idle(1);
    let page = documented();
    let scene = Box::pin(Scene::start(way)).await;
    let mut deviations = Vec::new();
    for Probe { column, run, .. } in probes_of(way) {
        let expected = page[&(way.name, *column)];
        let found = match run(&scene).await {
            Err(scene::Stop::NoMeans) => Ok(Cell::NoMeans),
            found => found,
        };
        if found != Ok(expected) {
            deviations.push(format!("{column}: expected {expected:?}, found {found:?}"));
        }
    }
    assert!(deviations.is_empty(), "these cells of `{}` differ from the manual: {deviations:#?}", way.name);
}
