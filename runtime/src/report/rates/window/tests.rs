//! Tests of rate computation.

use serde_json::{Value, json};

use super::*;
use crate::{call::Reason, report::Latency};

/// Builds the responses of all nodes to one query, from their traffic reports.
fn answers(traffic: &[Value]) -> Answers {
    let nodes = traffic.iter().map(|answer| {
        let node = json!({
            "name": answer["node"], "id": "x", "state": "ready", "addresses": [], "services": [], "zone": null,
            "incarnation": 1, "connected": true, "round_trip_us": null,
        });
        serde_json::from_value(node).unwrap()
    });
    let traffic = traffic.iter().map(|answer| {
        let traffic: Traffic = serde_json::from_value(answer.clone()).unwrap();
        (traffic.node.clone(), Ok(traffic))
    });
    Answers { asked: "a".to_owned(), nodes: nodes.collect(), traffic: traffic.collect() }
}

fn flow((from, node): (&str, &str), method: &str, (calls, failed): (u64, u64), bucket: u16) -> Value {
    let (service, method) = method.split_once('/').unwrap();
    json!({
        "from": from, "node": node, "service": service, "method": method, "calls": calls, "in_flight": 2,
        "failed": if failed > 0 { json!({"refused": failed}) } else { json!({}) },
        "latency": [[bucket, calls]],
    })
}

fn traffic(node: &str, clock_us: u64, flows: &[Value], served: &[Value]) -> Value {
    json!({
        "node": node, "unix_ms": 0, "clock_us": clock_us, "since_us": 1_000_000, "flows": flows, "served": served,
        "services": [], "sessions": [], "waiting": [],
    })
}

fn load(service: &str, depth: u64, oldest_ms: u64) -> Value {
    json!({
        "service": service, "ready": true, "depth": depth, "capacity": 1024, "oldest_ms": oldest_ms,
        "running": null, "running_ms": 0, "held_up": null, "restarts": 1,
    })
}

/// Returns the rates that a window computes from two successive sets of responses.
fn rates_between(before: &Answers, after: &Answers) -> MeshRates {
    let mut window = Window::new();
    window.add(before.clone());
    window.add(after.clone())
}

#[test]
fn rates_are_computed_between_two_responses() {
    let shop = |clock, calls, failed| {
        let mut answer = traffic(
            "b",
            clock,
            &[flow(("shop.Cart", "b"), "shop.Stock/take", (calls, failed), 40)],
            &[
                flow(("", "a"), "shop.Cart/add", (calls * 2, 0), 16),
                flow(("", "b"), "shop.Stock/take", (calls, failed), 32),
            ],
        );
        answer["services"] = json!([load("shop.Cart", 3, 7), load("shop.Stock", 1, 0)]);
        answer
    };
    let caller = |clock, calls| traffic("a", clock, &[flow(("", "b"), "shop.Cart/add", (calls, 0), 48)], &[]);
    let before = answers(&[caller(5_000_000, 100), shop(9_000_000, 100, 10)]);
    let after = answers(&[caller(7_000_000, 300), shop(11_000_000, 200, 30)]);
    let computed = rates_between(&before, &after);

    let cart = &computed.services[0];
    assert_eq!((cart.service.as_str(), cart.served.rate, cart.served.errors), ("shop.Cart", 100.0, 0.0));
    assert_eq!((cart.depth, cart.oldest_ms, cart.restarts, cart.endpoints.len()), (3, 7, 1, 1));
    assert_eq!(cart.served.p99_us, Some(Latency::upper_us(16)));
    assert_eq!(cart.callers[0].calls.p50_us, Some(Latency::upper_us(48)), "the caller's latency");
    let stock = &computed.services[1];
    assert_eq!((stock.served.rate, stock.served.errors), (50.0, 0.2));
    assert_eq!(stock.served.failed, BTreeMap::from([("refused".to_owned(), 10.0)]));
    assert_eq!((stock.callers[0].from.as_str(), stock.callers[0].node.as_str()), ("shop.Cart", "b"));
    assert_eq!((stock.methods[0].method.as_str(), stock.methods[0].served.rate), ("take", 50.0));

    let rates: Vec<_> =
        computed.nodes.iter().map(|node| (node.node.as_str(), node.serves, node.makes)).collect();
    assert_eq!(rates, [("a", 0.0, 100.0), ("b", 150.0, 50.0)]);
    let edges: Vec<_> =
        computed.edges.iter().map(|edge| (edge.from.as_str(), edge.service.as_str())).collect();
    assert_eq!(edges, [("", "shop.Cart"), ("shop.Cart", "shop.Stock")]);
    assert_eq!((computed.rate, (computed.errors * 1500.0).round()), (150.0, 100.0));

    assert_eq!(
        (cart.called.rate, cart.called.p99_us),
        (100.0, Some(Latency::upper_us(48))),
        "the callers' view is reported too"
    );
    let pairs =
        computed.pairs.iter().map(|pair| (pair.from_node.as_str(), pair.node.as_str(), pair.calls.rate));
    assert_eq!(pairs.collect::<Vec<_>>(), [("a", "b", 100.0), ("b", "b", 50.0)]);
    assert_eq!((computed.calls.rate, computed.calls.in_flight, computed.seconds), (150.0, 4, 2.0));
    let b = &computed.nodes[1];
    let flows = b.served_flows.iter().map(|flow| (flow.method.as_str(), flow.calls.rate));
    assert_eq!((flows.collect::<Vec<_>>(), b.served.rate), (vec![("add", 100.0), ("take", 50.0)], 150.0));
    assert_eq!((b.made_flows[0].service.as_str(), b.made_flows[0].calls.errors), ("shop.Stock", 0.2));
}

#[test]
fn a_restarted_measurement_has_no_negative_rate() {
    let before = answers(&[traffic("a", 5_000_000, &[flow(("", "b"), "s/m", (100, 0), 1)], &[])]);
    let mut restarted = traffic("a", 3_000_000, &[flow(("", "b"), "s/m", (10, 0), 1)], &[]);
    restarted["since_us"] = json!(2_000_000);
    let computed = rates_between(&before, &answers(&[restarted]));
    assert_eq!(computed.edges[0].calls.rate, 10.0);
}

#[test]
fn an_unresponsive_node_is_listed_with_the_reason() {
    let mut after = answers(&[traffic("a", 5_000_000, &[], &[])]);
    let why = Failure::unknown(Reason::DeadlineExceeded, "no answer in time");
    after.traffic.insert("b".to_owned(), Err(why));
    let computed = rates_between(&Answers::default(), &after);
    assert_eq!(computed.nodes.len(), 2);
    assert!(computed.nodes[1].silent.as_ref().unwrap().contains("no answer in time"));
}

/// Builds a response from node `a` after it has made `calls` calls.
fn caller(clock_us: u64, calls: u64) -> Answers {
    answers(&[traffic("a", clock_us, &[flow(("", "b"), "s/m", (calls, 0), 1)], &[])])
}

#[test]
fn rates_are_over_the_last_five_seconds() {
    let mut window = Window::new();
    // Ten calls a second, then none.
    let calls = |second: u64| second.min(20) * 10;
    let rates = (10..30).map(|second| window.add(caller(second * 1_000_000, calls(second))).calls.rate);
    let rates: Vec<_> = rates.collect();
    assert_eq!(rates[..2], [0.0, 10.0], "one response from an old measurement yields no rate");
    assert_eq!(rates[10..17], [10.0, 8.0, 6.0, 4.0, 2.0, 0.0, 0.0]);
}

#[test]
fn frequent_queries_change_no_rate_and_retain_few_responses() {
    let mut window = Window::new();
    // Ten calls per second, queried forty times per second.
    let rates = (0..800).map(|at| window.add(caller(10_000_000 + at * 25_000, at / 4)).calls.rate);
    let rates: Vec<_> = rates.skip(200).collect();
    assert!(rates.iter().all(|rate| (9.5..10.5).contains(rate)), "{rates:?}");
    assert!(
        window.nodes.get("a").unwrap().answers.len() <= 12,
        "{}",
        window.nodes.get("a").unwrap().answers.len()
    );
}

#[test]
fn a_first_response_has_rates_if_the_node_just_started_counting() {
    assert_eq!(Window::new().add(caller(3_000_000, 10)).calls.rate, 5.0);
    let just_started = Window::new().add(caller(1_000_010, 10));
    assert_eq!((just_started.calls.rate, just_started.seconds), (0.0, 0.0));
}

#[test]
fn an_out_of_order_response_is_ignored() {
    let mut window = Window::new();
    window.add(caller(5_000_000, 10));
    let rate = window.add(caller(7_000_000, 30)).calls.rate;
    assert_eq!((rate, window.add(caller(6_000_000, 11)).calls.rate), (10.0, 10.0));
}

#[test]
fn an_unresponsive_node_keeps_its_rates_for_three_queries() {
    let timed_out = || {
        let why = Failure::unknown(Reason::DeadlineExceeded, "no answer in time");
        Answers { traffic: BTreeMap::from([("a".to_owned(), Err(why))]), ..caller(0, 0) }
    };
    let mut window = Window::new();
    window.add(caller(5_000_000, 10));
    window.add(caller(7_000_000, 30));
    for _ in 0..3 {
        let computed = window.add(timed_out());
        assert_eq!((computed.calls.rate, &computed.nodes[0].silent), (10.0, &None));
    }
    let computed = window.add(timed_out());
    assert!(computed.calls.rate == 0.0 && computed.nodes[0].silent.is_some(), "{computed:?}");
    window.add(caller(8_000_000, 40));
    assert_eq!(window.add(Answers::default()).nodes, [], "the node has left the mesh");
}
