//! The rules of a policy: access, rate limits, defaults, faults, shares, hedging and ejection.

use qmesh::{Outcome, Reason, ServiceClient as _, policy::VERSION_KEY, server::Decision, testing::Fault};
use qmesh_test_support::size;
use qmesh_tests::{
    TestMesh, millis, secs,
    work::{self, WorkClient},
};
use tokio::time::{Instant, sleep, timeout};

use super::fleet::{Behavior, CALLER, Fleet, HEALTHY, NEW, SERVICE, apply, events};

#[tokio::test(start_paused = true)]
async fn a_denial_is_only_reported_in_audit_mode_and_then_ends_open_streams() {
    let (fleet, deny) =
        (Fleet::start().await, "[[deny]]\ncallers = \"node/node-3\"\ncalls = \"tests.Shelf/*\"");
    let client = fleet.client(CALLER).at("node-0");
    let mut stream = client.follow().await.unwrap();
    fleet.apply(&format!("audit = true\n{deny}")).await;
    assert_eq!((client.read().await, stream.recv().await), (Ok(0), Ok(Some(0))));
    let audited = events(&fleet.mesh.node(0), "call_audited");
    assert_eq!(audited, ["node/node-3 would be refused tests.Shelf/read: line 2 of the policy denies it"]);

    fleet.apply(deny).await;
    let refused = client.read().await.unwrap_err();
    let refused = refused.failure().unwrap();
    assert_eq!((refused.outcome(), refused.reason()), (Outcome::NotExecuted, Reason::Refused));
    assert!(refused.detail().contains("line 1 of the policy denies it"), "{refused}");
    let read_to_error = async { while stream.recv().await.is_ok() {} };
    timeout(secs(1), read_to_error).await.expect("the stream is aborted");
    assert_eq!(fleet.client(1).at("node-0").read().await, Ok(0));
}

#[tokio::test(start_paused = true)]
async fn a_policy_only_narrows_the_rules_of_a_node() {
    let mesh = TestMesh::new();
    let all_but_text =
        |_: &_, _: &str, method: &str| if method == "text" { Decision::Deny } else { Decision::Allow };
    let [host, guest] = mesh.host_and_guest(|host| host.serve(work::server().authorize(all_but_text))).await;
    let allow = "[[allow]]\ncallers = \"*\"\ncalls = [\"tests.Work/text\", \"tests.Work/whoami\"]";
    host.change_policy(&mesh.authority, &apply(allow)).await.unwrap();
    let client = guest.client::<WorkClient>();
    let served = [client.whoami().await, client.text(1, 0).await, client.pause(0).await].map(|it| it.is_ok());
    assert_eq!(served, [true, false, false]);
    TestMesh::shut_down([host, guest]).await;
}

#[tokio::test(start_paused = true)]
async fn a_rate_limit_counts_each_caller_and_says_how_long_to_wait() {
    let fleet = Fleet::start().await;
    let limit = "[[limit]]\ncalls = \"tests.Shelf/write\"\nper_instance = \"6/min\"\nburst = 2";
    fleet.apply(limit).await;
    // Node 0 calls its own instance.
    for caller in [CALLER, 0] {
        let client = fleet.client(caller).at("node-0");
        assert_eq!([client.write().await, client.write().await, client.read().await], [Ok(0), Ok(0), Ok(0)]);
        let (handler_runs, limited) = (fleet.handler_runs(), client.write().await.unwrap_err());
        let limited = limited.failure().unwrap();
        let wait = limited.retry_after().unwrap();
        assert_eq!((limited.outcome(), fleet.handler_runs()), (Outcome::NotExecuted, handler_runs));
        assert!((secs(9)..secs(10)).contains(&wait), "{limited}");
        // A change that keeps the rule does not refill its buckets.
        fleet.apply(&format!("# Caller {caller}.\n{limit}")).await;
        client.write().await.unwrap_err();
        sleep(wait).await;
        assert_eq!(client.write().await, Ok(0));
    }
    let client = fleet.client(1);
    for _ in 0..50 {
        drop(client.write().await);
    }
    assert_eq!(events(&fleet.mesh.node(1), "instance_ejected"), [""; 0]);
    assert_eq!(fleet.mesh.node(1).diagnose().await.findings, []);
}

#[tokio::test(start_paused = true)]
async fn defaults_apply_to_existing_clients_unless_the_call_has_its_own() {
    let fleet = Fleet::start().await;
    let client = fleet.client(CALLER);
    client.write().await.unwrap();
    fleet.set(0..3, Behavior { latency: secs(2), ..HEALTHY });
    fleet.apply(&format!("{SERVICE}\ntimeout = \"1s\"\nretries = 0\nmethod.read.timeout = \"3s\"")).await;
    let started = Instant::now();
    let late = client.write().await.unwrap_err();
    assert_eq!(
        (late.failure().unwrap().reason(), started.elapsed().as_secs()),
        (Reason::DeadlineExceeded, 1)
    );
    client.write().timeout(secs(5)).await.unwrap();
    let handler_runs = fleet.handler_runs();
    client.read().await.unwrap();
    assert_eq!(fleet.handler_runs(), handler_runs + 1, "without retries, a slow call is not hedged");
}

#[tokio::test(start_paused = true)]
async fn injected_faults_hit_their_share_and_expire() {
    let fleet = Fleet::start().await;
    let fault = |what| format!("[[fault]]\ncalls = \"tests.Shelf/*\"\npercent = 20\nfor = \"1m\"\n{what}");
    fleet.apply(&fault("outcome = \"not_executed\"")).await;
    let tally = fleet.load(CALLER, 8, 1000).await;
    assert!((160..240).contains(&tally.failed) && fleet.handler_runs() == 1000 - tally.failed, "{tally:?}");
    fleet.apply(&fault("delay = \"300ms\"")).await;
    assert!(fleet.load(CALLER, 8, 200).await.latencies.p99() > millis(300));
    sleep(secs(60)).await;
    // The fault stays expired through edits and undos, and on a restarted node.
    for comment in ["", "# One.\n", "# Two.\n", "# Three.\n"] {
        fleet.apply(&format!("{comment}{}", fault("delay = \"300ms\""))).await;
        assert!(fleet.mesh.node(0).policy_status().await.faults.is_empty(), "{comment}");
    }
    fleet.change(qmesh::policy::Change::Undo).await;
    fleet.mesh.crash(CALLER);
    fleet.mesh.restart(CALLER).await;
    sleep(secs(10)).await;
    assert_eq!(fleet.mesh.node(CALLER).policy_status().await.in_force.len(), 4);
    for caller in [0, CALLER] {
        assert!(fleet.load(caller, 8, 200).await.latencies.p99() < millis(100));
    }
}

#[tokio::test(start_paused = true)]
async fn a_suspend_counts_towards_a_fault_and_a_backward_step_does_not_extend_it() {
    for (step_ms, left) in [(40_000, secs(20)), (-300_000, secs(60))] {
        let fleet = Fleet::start().await;
        fleet
            .apply("[[fault]]\ncalls = \"tests.Shelf/*\"\npercent = 100\nfor = \"1m\"\noutcome = \"unknown\"")
            .await;
        let client = fleet.client(CALLER);
        client.write().await.unwrap_err();
        fleet.mesh.inject(Fault::ClockJump(CALLER, step_ms)).await;
        sleep(left / 2).await;
        client.write().await.unwrap_err();
        sleep(left / 2).await;
        client.write().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_fault_that_has_ended_does_not_return_at_a_restart_after_a_backward_step() {
    let fleet = Fleet::start().await;
    fleet
        .apply("[[fault]]\ncalls = \"tests.Shelf/*\"\npercent = 100\nfor = \"20s\"\noutcome = \"unknown\"")
        .await;
    sleep(secs(20)).await;
    fleet.mesh.inject(Fault::ClockJump(CALLER, -3_600_000)).await;
    fleet.mesh.restart(CALLER).await;
    sleep(secs(5)).await;
    fleet.client(CALLER).write().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_share_of_5_percent_holds_at_every_load_and_on_nodes_that_serve() {
    let fleet = Fleet::start().await;
    let canary = "canary = { version = \"2\", hold = \"24h\" }";
    for rule in size::cases([canary, "split = { 1 = 95, 2 = 5 }", "weights = { node-0 = 10, node-1 = 9 }"]) {
        fleet.apply(&format!("{SERVICE}\n{rule}")).await;
        let loads = [(CALLER, 1), (CALLER, 8), (CALLER, 64), (0, 1), (0, 8), (0, 64), (NEW, 8)];
        for (from, callers) in size::cases(loads).step_by(if rule == canary { 1 } else { 2 }) {
            let tally = fleet.load(from, callers, 2000).await;
            // 3.7 standard deviations.
            let is_fair = (0.032..0.068).contains(&tally.share(NEW));
            assert!(is_fair && tally.failed == 0, "{rule}, {callers} callers on node {from}: {tally:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_tester_chooses_the_version() {
    let fleet = Fleet::start().await;
    fleet.apply(&format!("{SERVICE}\nsplit = {{ 1 = 1, 2 = 0 }}\ntesters = \"node/node-3\"")).await;
    assert_eq!(fleet.load(CALLER, 4, 200).await.answers[NEW], 0);
    let (tester, other) = (fleet.client(CALLER), fleet.client(0));
    for _ in 0..10 {
        assert_eq!(tester.write().metadata(VERSION_KEY, "2").await, Ok(NEW));
    }
    assert_eq!(tester.follow().metadata(VERSION_KEY, "2").await.unwrap().recv().await, Ok(Some(NEW)));
    for (client, version, reason) in [(&other, "2", Reason::Refused), (&tester, "3", Reason::NoEndpoint)] {
        let error = client.write().metadata(VERSION_KEY, version).await.unwrap_err();
        assert_eq!(error.failure().unwrap().reason(), reason, "{error}");
    }
    fleet.apply(&format!("{SERVICE}\nsplit = {{ 1 = 1 }}")).await;
    let error = tester.write().metadata(VERSION_KEY, "2").await.unwrap_err();
    assert!(error.to_string().contains("add `testers`"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn hedging_cuts_p99_to_a_fifth_for_5_percent_more_calls() {
    const CALLS: usize = 4000;
    let fleet = Fleet::start().await;
    fleet.set(0..3, Behavior { latency: millis(10), tail: 0.02, ..HEALTHY });
    let before = fleet.load(CALLER, 8, CALLS).await.latencies.p99();
    fleet.apply(&format!("{SERVICE}\nhedge = [\"read\"]")).await;
    let handler_runs = fleet.handler_runs();
    let after = fleet.load(CALLER, 8, CALLS).await.latencies.p99();
    let extra = fleet.handler_runs() - handler_runs - CALLS;
    println!("p99 {before:?} without hedging, and {after:?} with {extra} more calls in {CALLS}");
    assert!(after * 5 <= before && extra * 20 <= CALLS);
}

#[tokio::test(start_paused = true)]
async fn ejection_follows_its_settings() {
    for (setting, is_ejected) in [("enabled = false", false), ("failures_in_a_row = 2", true)] {
        let fleet = Fleet::start().await;
        fleet.apply(&format!("{SERVICE}\nretries = 0\nejection = {{ {setting} }}")).await;
        fleet.set([0], Behavior { failures: 1.0, ..HEALTHY });
        let tally = fleet.load(CALLER, 1, 300).await;
        assert_eq!(!events(&fleet.mesh.node(CALLER), "instance_ejected").is_empty(), is_ejected, "{tally:?}");
    }
}

size::also_in_full!(a_share_of_5_percent_holds_at_every_load_and_on_nodes_that_serve);

#[tokio::test(start_paused = true)]
async fn a_split_holds_for_keys_and_moves_only_those_that_it_must() {
    let fleet = Fleet::start().await;
    let mut at_new = Vec::new();
    for shares in ["1 = 99, 2 = 1", "1 = 1, 2 = 1"] {
        fleet.apply(&format!("{SERVICE}\nsplit = {{ {shares} }}")).await;
        let read =
            async |key: u32| fleet.client(CALLER).by_key(&key.to_string()).read().await.unwrap() == NEW;
        at_new.push(futures_util::future::join_all((0..1000).map(read)).await);
    }
    let counts = Vec::from_iter(at_new.iter().map(|keys| keys.iter().filter(|is_new| **is_new).count()));
    assert!(matches!(counts[..], [2..25, 440..560]), "{counts:?}");
    assert!(at_new[0].iter().zip(&at_new[1]).all(|(before, after)| before <= after));
}
