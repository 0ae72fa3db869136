//! Tests of which wait cycles are deadlocks.

use super::*;
use crate::report::ServiceLoad;

/// Builds a node's traffic from its waits. `a! > b@node` is a `&mut self` handler of `a` that waits for `b`.
fn node(name: &str, waits: &[&str]) -> Traffic {
    let waiting = waits.iter().zip(1..).map(|(wait, handler_id)| {
        let (from, to) = wait.split_once(" > ").unwrap();
        let (service, node) = to.split_once('@').unwrap();
        Waiting {
            from: from.trim_end_matches('!').to_owned(),
            handler: "work".to_owned(),
            handler_id,
            exclusive: from.ends_with('!'),
            service: service.to_owned(),
            method: "work".to_owned(),
            node: node.to_owned(),
            for_ms: 2000,
            trace: None,
        }
    });
    Traffic { node: name.to_owned(), waiting: waiting.collect(), ..Traffic::default() }
}

/// Builds a service's load. `held_up` means that a `&mut self` call is queued behind `&self` calls.
fn load(service: &str, capacity: u64, held_up: bool) -> ServiceLoad {
    let held_up = held_up.then(|| "alter".to_owned());
    ServiceLoad { service: service.to_owned(), capacity, held_up, ..ServiceLoad::default() }
}

/// Returns each cycle as `a@n > b@m`, with the number of calls that it blocks.
fn cycles_in(nodes: &[Traffic]) -> Vec<(String, u64)> {
    let cycles = deadlocks(nodes).into_iter().map(|deadlock| {
        let members: Vec<_> =
            deadlock.circle.iter().map(|(node, waiting)| format!("{}@{node}", waiting.from)).collect();
        (members.join(" > "), deadlock.held_up)
    });
    cycles.collect()
}

#[test]
fn a_service_that_calls_itself_from_an_exclusive_handler_waits_for_ever() {
    assert_eq!(cycles_in(&[node("n", &["a! > a@n"])]), [("a@n".to_owned(), 0)]);
    assert_eq!(cycles_in(&[node("n", &["a! > a@elsewhere"])]), [], "another endpoint is another actor");
}

#[test]
fn two_services_of_two_nodes_wait_for_each_other() {
    let nodes = [node("n", &["a! > b@m"]), node("m", &["b! > a@n"])];
    assert_eq!(cycles_in(&nodes), [("a@n > b@m".to_owned(), 0)]);
}

#[test]
fn three_services_wait_in_a_cycle_and_block_others() {
    let nodes = [
        node("n", &["a! > b@m", "d > a@n", "e! > d@n"]),
        node("m", &["b! > c@k"]),
        node("k", &["c! > a@n", "c > a@elsewhere"]),
    ];
    assert_eq!(
        cycles_in(&nodes),
        [("a@n > b@m > c@k".to_owned(), 1)],
        "`e` is not blocked, because the handler of `d` is not exclusive"
    );
}

#[test]
fn disjoint_cycles_are_reported_separately() {
    let nodes = [node("n", &["a! > b@n", "b! > a@n", "c! > c@n"])];
    assert_eq!(cycles_in(&nodes), [("a@n > b@n".to_owned(), 0), ("c@n".to_owned(), 0)]);
}

#[test]
fn a_non_exclusive_handler_is_not_a_deadlock() {
    let nodes = [node("n", &["a! > b@m"]), node("m", &["b > a@n"])];
    assert_eq!(cycles_in(&nodes), [], "`b` can serve the call from `a` concurrently");
    let nodes = [node("n", &["a > b@m"]), node("m", &["b > a@n"])];
    assert_eq!(cycles_in(&nodes), []);
}

#[test]
fn the_handler_that_serves_the_awaited_call_need_not_be_exclusive() {
    let mut nodes = [node("n", &["a! > b@m"]), node("m", &["b > a@n"])];
    for node in &mut nodes {
        node.waiting[0].trace = Some("7".to_owned());
    }
    assert_eq!(cycles_in(&nodes), [("a@n > b@m".to_owned(), 0)]);
    nodes[1].waiting[0].handler = "other".to_owned();
    assert_eq!(cycles_in(&nodes), [], "the waiting handler serves another method");
}

#[test]
fn a_full_service_blocks_calls_once_all_its_handlers_wait() {
    let mut nodes = [node("n", &["a! > b@m"]), node("m", &["b > a@n", "b > a@n"])];
    nodes[1].services = vec![load("b", 2, false)];
    assert_eq!(cycles_in(&nodes), [("a@n > b@m".to_owned(), 1)]);
    nodes[1].services = vec![load("b", 3, false)];
    assert_eq!(cycles_in(&nodes), [], "the third slot is free");
    nodes[1].services = vec![load("b", 2, false)];
    nodes[1].waiting[1].handler_id = nodes[1].waiting[0].handler_id;
    assert_eq!(cycles_in(&nodes), [], "one handler may make two calls at once");
}

#[test]
fn shared_handlers_block_all_calls_once_an_exclusive_call_is_queued() {
    let mut nodes = [node("n", &["a! > b@m"]), node("m", &["b > a@n"])];
    nodes[1].services = vec![load("b", 1024, true)];
    assert_eq!(cycles_in(&nodes), [("a@n > b@m".to_owned(), 0)]);
}

#[test]
fn recent_waits_are_ignored() {
    let mut nodes = [node("n", &["a! > b@m"]), node("m", &["b! > a@n"])];
    nodes[1].waiting[0].for_ms = WAITED_MS_MIN - 1;
    assert_eq!(cycles_in(&nodes), []);
}
