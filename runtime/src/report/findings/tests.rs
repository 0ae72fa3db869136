//! Tests of the findings that node reports produce.

use serde_json::{Value, json};

use super::{certificates::DAY, *};

const NOW_MS: u64 = 1_800_000_000_000;

/// Builds the report of a healthy node that has a session with every other node.
fn healthy(node: &str, all: &[&str]) -> Value {
    let sessions = all
        .iter()
        .filter(|peer| **peer != node)
        .map(|peer| json!({"peer": peer, "path": "quic", "round_trip_us": 90, "dialled": true}));
    json!({
        "node": node, "id": format!("id-{node}"), "mesh": "home", "release": "0.1.4", "protocols": ["qmesh/1"],
        "incarnation": 1, "unix_ms": NOW_MS, "up_ms": 5000, "addresses": ["quic://10.0.0.1:4433"],
        "certificate_expires": NOW_MS / 1000 + 60 * DAY, "authority_expires": NOW_MS / 1000 + 600 * DAY,
        "certificate_begins": NOW_MS / 1000 - 400 * DAY, "authority_begins": NOW_MS / 1000 - 400 * DAY,
        "issues_until": NOW_MS / 1000 + 600 * DAY,
        "knows": all, "sessions": sessions.collect::<Vec<_>>(), "unreachable": [],
        "queues": [{"service": "echo.Echo", "ready": true, "depth": 3, "capacity": 1024, "oldest_ms": 2, "restarts": 0}],
        "given_up": {}, "rejected": {},
    })
}

/// Builds the reports of three healthy nodes, and applies `change` to them.
fn mesh_reports(change: impl FnOnce(&mut BTreeMap<&str, Value>)) -> MeshReports {
    let all = ["attic", "cellar", "hall"];
    let mut by_node: BTreeMap<_, _> = all.iter().map(|node| (*node, healthy(node, &all))).collect();
    change(&mut by_node);
    let parse = |(node, about): (&str, Value)| (node.to_owned(), serde_json::from_value(about).unwrap());
    MeshReports { by_node: by_node.into_iter().map(parse).collect(), took_ms: 100, ..MeshReports::default() }
}

/// Checks each finding's kind, whether it is an error, and its subject.
#[track_caller]
fn check(mesh_reports: &MeshReports, expected: &[(&str, bool, &str)]) -> Vec<Finding> {
    let found = find(mesh_reports);
    let summaries: Vec<_> =
        found.iter().map(|one| (one.kind, one.severity == Severity::Error, one.about.as_str())).collect();
    assert_eq!(summaries, expected, "{found:#?}");
    found
}

#[test]
fn a_healthy_mesh_has_no_findings() {
    check(&mesh_reports(|_| {}), &[]);
    check(&MeshReports::default(), &[]);
}

#[test]
fn a_rolling_upgrade_within_a_series_has_no_findings() {
    check(&mesh_reports(|all| all.get_mut("hall").unwrap()["release"] = json!("0.1.5-rc.1")), &[]);
}

#[test]
fn nodes_that_accept_revoked_certificates_are_named() {
    let mesh = mesh_reports(|all| {
        all.get_mut("attic").unwrap()["revocations"] = json!({"authority": 8});
        all.get_mut("cellar").unwrap()["revocations"] = json!({"authority": 7});
    });
    let found = check(&mesh, &[("revocations", false, "cellar"), ("revocations", false, "hall")]);
    assert!(found.iter().all(|finding| finding.what.contains("older list")), "{found:#?}");
    let mesh = mesh_reports(|all| all.get_mut("hall").unwrap()["revoked"] = json!(true));
    check(&mesh, &[("revoked", true, "hall")]);
}

#[test]
fn clock_skew_is_relative_to_the_majority_and_allows_for_query_time() {
    let skewed = |by: i64| {
        mesh_reports(|all| {
            all.get_mut("hall").unwrap()["unix_ms"] = json!(NOW_MS.checked_add_signed(by).unwrap())
        })
    };
    check(&skewed(900), &[]);
    let found = check(&skewed(-5100), &[("clock", false, "hall")]);
    assert_eq!(found[0].what, "the clock of hall is 5s behind the clocks of most nodes");
    check(&skewed(3_600_000), &[("clock", true, "hall")]);
    check(&MeshReports { took_ms: 5000, ..skewed(-5100) }, &[]);
}

#[test]
fn an_unreachable_target_is_reported_once_with_all_diallers() {
    let failed_dials =
        json!([{"peer": "hall", "addresses": ["quic://10.0.0.3:4433"], "why": "no answer", "silent": true}]);
    let seed = json!({"peer": null, "addresses": ["quic://10.0.0.9:1"], "why": "refused us", "silent": false, "refused": true});
    let partitioned = mesh_reports(|all| {
        for node in ["attic", "cellar"] {
            all.get_mut(node).unwrap()["unreachable"] = failed_dials.clone();
        }
        all.get_mut("attic").unwrap()["unreachable"].as_array_mut().unwrap().push(seed);
    });
    let found = check(
        &partitioned,
        &[("unreachable", false, "hall"), ("unreachable", false, "the seed quic://10.0.0.9:1")],
    );
    assert_eq!(found[0].what, "hall cannot be reached from attic, cellar: no answer");
    assert!(found[0].advice.contains("nothing comes back") && found[1].advice.contains("a node answers"));
}

#[test]
fn no_response_at_all_suggests_a_missing_node_or_a_firewall() {
    let alone = |is_silent: bool| {
        let mut about = healthy("attic", &["attic"]);
        about["unreachable"] =
            json!([{"peer": null, "addresses": ["quic://10.0.0.9:1"], "why": "no", "silent": is_silent}]);
        mesh_reports(|all| *all = BTreeMap::from([("attic", about)]))
    };
    let found = check(&alone(true), &[("udp_blocked", true, "attic")]);
    assert!(found[0].what.ends_with("no node runs there, or the network is blocked"), "{}", found[0].what);
    check(&alone(false), &[("unreachable", false, "the seed quic://10.0.0.9:1")]);
}

#[test]
fn nodes_with_one_name_have_no_one_way_sessions() {
    let mesh = mesh_reports(|all| {
        let hall = all.remove("hall").unwrap();
        all.extend([("hall (1)", hall.clone()), ("hall (2)", hall)]);
        all.get_mut("hall (2)").unwrap()["id"] = json!("2");
    });
    check(&mesh, &[("namesakes", false, "hall")]);
}

#[test]
fn a_session_on_a_worse_path_reports_the_reason() {
    let mesh = mesh_reports(|all| {
        let session = &mut all.get_mut("attic").unwrap()["sessions"][1];
        session["path"] = json!("tcp");
        session["blocked"] = json!({"quic": "quic://10.0.0.1:4433: no answer"});
    });
    let found = check(&mesh, &[("blocked_path", false, "attic hall")]);
    let what = "attic talks to hall over tcp, as quic does not work: quic://10.0.0.1:4433: no answer";
    assert_eq!(found[0].what, what);
    assert!(found[0].advice.contains("UDP"), "{}", found[0].advice);
}

#[test]
fn a_node_that_all_peers_reject_is_reported_by_both_sides() {
    let refusal = json!([
        {"peer": null, "addresses": ["quic://10.0.0.9:1"], "why": "no answer", "silent": true, "refused": false},
        {"peer": null, "addresses": ["quic://10.0.0.1:1"], "why": "our certificate is expired there", "silent": false,
         "refused": true}
    ]);
    let mut about = healthy("shed", &["shed"]);
    about["unreachable"] = refusal.clone();
    let alone = mesh_reports(|all| *all = BTreeMap::from([("shed", about)]));
    let found = check(&alone, &[("shut_out", true, "shed")]);
    assert_eq!(found[0].what, "shed is shut out: our certificate is expired there");

    let joined = mesh_reports(|all| all.get_mut("hall").unwrap()["unreachable"] = refusal);
    assert!(
        find(&joined).iter().all(|finding| finding.kind == "unreachable"),
        "a node with sessions is not shut out"
    );

    let rejection = |same_key: bool| {
        json!([{"address": "quic://10.0.0.4:1", "peer": same_key.then_some("shed"), "why": "it expired", "times": 9,
                "same_key": same_key}])
    };
    let refused = |same_key| {
        mesh_reports(|all| {
            ["attic", "hall"]
                .iter()
                .for_each(|node| all.get_mut(node).unwrap()["refused"] = rejection(same_key))
        })
    };
    let found = check(&refused(false), &[("refused", false, "quic://10.0.0.4:1")]);
    assert_eq!(found[0].what, "a node at quic://10.0.0.4:1 has no session with attic, hall: it expired");
    let found = check(&refused(true), &[("same_key", true, "shed")]);
    assert!(found[0].what.starts_with("two processes use the certificate of shed: "), "{}", found[0].what);
    assert!(found[0].advice.contains("qmesh ca issue"), "{}", found[0].advice);
}

#[test]
fn a_dead_node_is_reported_until_any_node_sees_it() {
    let gone = |name: &str, ms: u64| {
        json!({"name": name, "id": "id", "state": "gone", "addresses": [], "services": ["clock.Clock"], "zone": null,
               "incarnation": 1, "connected": false, "round_trip_us": null, "gone_ms": ms})
    };
    let missed = mesh_reports(|all| {
        all.get_mut("attic").unwrap()["gone"] = json!([gone("gamma", 14_000), gone("hall", 1)]);
        all.get_mut("hall").unwrap()["gone"] = json!([gone("gamma", 15_000)]);
    });
    let found = check(&missed, &[("gone", false, "gamma")]);
    assert!(found[0].what.starts_with("gamma stopped responding 15"), "{}", found[0].what);
    assert!(found[0].what.ends_with(" ago and is not back; it served clock.Clock"), "{}", found[0].what);
}

#[test]
fn a_called_service_without_instances_is_reported() {
    let calls = mesh_reports(|all| {
        ["attic", "hall"]
            .iter()
            .for_each(|node| all.get_mut(node).unwrap()["unserved"] = json!(["shop.Notifier"]));
    });
    let found = check(&calls, &[("unserved", false, "shop.Notifier")]);
    assert_eq!(found[0].what, "attic, hall call shop.Notifier, which no node serves");
    let by_a_service = mesh_reports(|all| {
        let hall = all.get_mut("hall").unwrap();
        hall["unserved"] = json!(["shop.Notifier"]);
        hall["unserved_callers"] = json!({"shop.Notifier": ["shop.Orders"]});
    });
    let found = check(&by_a_service, &[("unserved", false, "shop.Notifier")]);
    assert_eq!(found[0].what, "shop.Orders on hall calls shop.Notifier, which no node serves");
    let mistyped = mesh_reports(|all| all.get_mut("hall").unwrap()["unserved"] = json!(["Echo"]));
    let found = check(&mistyped, &[("unserved", false, "Echo")]);
    let messages = "hall calls Echo, which no node serves; did you mean echo.Echo?";
    assert_eq!(found[0].what, messages);
}

#[test]
fn a_called_service_that_is_not_ready_is_not_taken_for_a_typo() {
    let called = |ready: bool| {
        mesh_reports(|all| {
            all.get_mut("hall").unwrap()["unserved"] = json!(["shop.Orders"]);
            all.get_mut("attic").unwrap()["queues"] =
                json!([{"service": "shop.Orders", "ready": ready, "capacity": 8}]);
        })
    };
    let found = check(&called(false), &[("unserved", false, "shop.Orders")]);
    assert_eq!(found[0].what, "hall calls shop.Orders, which no node serves: it is not ready on attic");
    assert!(found[0].advice.contains("the log of attic"), "{}", found[0].advice);
    let found = check(&called(true), &[("unserved", false, "shop.Orders")]);
    assert_eq!(found[0].what, "hall calls shop.Orders, which no node serves");
}

#[test]
fn entities_that_could_not_be_saved_are_named_with_the_reason() {
    let full = mesh_reports(|all| {
        all.get_mut("hall").unwrap()["unsaved"] =
            json!({"shop.Cart": {"count": 3, "why": "the disk is full"}});
    });
    let found = check(&full, &[("unsaved", false, "shop.Cart on hall")]);
    assert_eq!(found[0].what, "3 entities of shop.Cart on hall could not be saved: the disk is full");
}

#[test]
fn a_failing_reload_is_named_with_the_reason() {
    let stale = mesh_reports(|all| {
        all.get_mut("hall").unwrap()["failed_reloads"] = json!({"the tokens from /tokens": "line 2"});
    });
    let found = check(&stale, &[("not_loaded", false, "hall")]);
    assert_eq!(found[0].what, "hall cannot load the tokens from /tokens: line 2");
}

#[test]
fn a_full_directory_does_not_blame_other_nodes() {
    let full =
        mesh_reports(|all| all.get_mut("hall").unwrap()["rejected"] = json!({"no_room_for_another_node": 7}));
    let found = check(&full, &[("rejected", false, "hall")]);
    assert!(!found[0].advice.contains("false data"), "{}", found[0].advice);
}

#[test]
fn a_one_sided_session_indicates_a_one_way_partition() {
    let drop_first = |about: &mut Value| drop(about["sessions"].as_array_mut().unwrap().remove(0));
    let partitioned = mesh_reports(|all| drop_first(all.get_mut("hall").unwrap()));
    let found = check(&partitioned, &[("one_way", false, "attic hall")]);
    assert_eq!(found[0].what, "attic has a session with hall, but hall has none with attic");
    let both = mesh_reports(|all| {
        drop_first(all.get_mut("hall").unwrap());
        all.get_mut("attic").unwrap()["sessions"].as_array_mut().unwrap().truncate(1);
    });
    check(&both, &[]);
}

#[test]
fn directories_that_differ_are_reported() {
    let split = mesh_reports(|all| all.get_mut("hall").unwrap()["knows"] = json!(["cellar", "hall"]));
    let found = check(&split, &[("split", false, "attic")]);
    assert_eq!(found[0].what, "attic is missing from the directory of hall; other nodes know it");
}

#[test]
fn expiring_certificates_are_reported_in_time() {
    let expiring_in = |days: u64, field: &'static str| {
        mesh_reports(|all| {
            for about in all.values_mut() {
                about[field] = json!(NOW_MS / 1000 + days * DAY);
            }
        })
    };
    let for_every_node = |is_error| ["attic", "cellar", "hall"].map(|node| ("certificate", is_error, node));
    check(&expiring_in(14, "certificate_expires"), &[]);
    check(&expiring_in(13, "certificate_expires"), &for_every_node(false));
    let found = check(&expiring_in(0, "certificate_expires"), &for_every_node(true));
    assert_eq!(found[0].what, "the certificate of attic has expired");
    check(&expiring_in(29, "authority_expires"), &[("authority", false, "home")]);
    check(&expiring_in(6, "authority_expires"), &[("authority", true, "home")]);
}

#[test]
fn short_lived_certificates_are_judged_by_the_fraction_of_their_lifetime_that_is_left() {
    // One-hour certificates from another tool, under a root that lasts a day and is half through it.
    let with_minutes_left = |minutes: u64| {
        mesh_reports(|all| {
            for about in all.values_mut() {
                let end = NOW_MS / 1000 + minutes * 60;
                about["certificate_begins"] = json!(end - 3600);
                about["certificate_expires"] = json!(end);
                about["authority_begins"] = json!(NOW_MS / 1000 - DAY / 2);
                about["authority_expires"] = json!(NOW_MS / 1000 + DAY / 2);
                about["renewed_externally"] = json!(true);
                about["issues_until"] = json!(0);
            }
        })
    };
    let for_every_node = |is_error| ["attic", "cellar", "hall"].map(|node| ("certificate", is_error, node));
    check(&with_minutes_left(60), &[]);
    check(&with_minutes_left(10), &[]);
    let found = check(&with_minutes_left(9), &for_every_node(false));
    assert!(found[0].advice.starts_with("check the tool that renews"), "{}", found[0].advice);
    check(&with_minutes_left(1), &for_every_node(true));
}

#[test]
fn a_mesh_without_an_authority_is_reported_before_its_certificates_expire() {
    // Only `cellar` can issue certificates, until the time `until`. All certificates expire in `days`.
    let with_issuer_until = |until: u64, days: u64| {
        mesh_reports(|all| {
            for about in all.values_mut() {
                about["issues_until"] = json!(0);
                about["certificate_expires"] = json!(NOW_MS / 1000 + days * DAY);
            }
            all.get_mut("cellar").unwrap()["issues_until"] = json!(until);
        })
    };
    let far_future = NOW_MS / 1000 + 600 * DAY;
    check(&with_issuer_until(0, 31), &[]);
    let found = check(&with_issuer_until(0, 29), &[("no_issuer", false, "certificates")]);
    assert!(found[0].what.contains("the certificates of attic, cellar, hall expire"), "{}", found[0].what);
    check(&with_issuer_until(far_future, 29), &[]);
    let found = check(&with_issuer_until(NOW_MS / 1000 + 29 * DAY, 60), &[("issuer", false, "cellar")]);
    assert!(found[0].advice.ends_with("qmesh ca delegate cellar"), "{}", found[0].advice);
}

#[test]
fn versions_queues_services_bad_gossip_and_unresponsive_nodes_are_reported() {
    let mut unhealthy = mesh_reports(|all| {
        let hall = all.get_mut("hall").unwrap();
        hall["release"] = json!("0.2.0");
        hall["queues"][0]["depth"] = json!(1024);
        hall["given_up"] = json!({"chat.Chat": "a handler panicked"});
        hall["rejected"] = json!({"malformed_message": 7});
        let attic = all.get_mut("attic").unwrap();
        attic["queues"][0]["oldest_ms"] = json!(1500);
        attic["id"] = json!("id-cellar-2");
        attic["node"] = json!("cellar");
    });
    unhealthy.silent.insert("shed".to_owned(), "not sent: unreachable".to_owned());
    let found = check(
        &unhealthy,
        &[
            ("no_answer", true, "shed"),
            ("given_up", true, "chat.Chat on hall"),
            ("queue", true, "echo.Echo on hall"),
            ("namesakes", false, "cellar"),
            ("versions", false, "versions"),
            ("queue", false, "echo.Echo on attic"),
            ("rejected", false, "hall"),
        ],
    );
    let messages: Vec<_> = found.iter().map(|one| one.what.as_str()).collect();
    assert!(
        messages
            .contains(&"nodes have different versions: 0.1 (qmesh/1): attic, cellar; 0.2 (qmesh/1): hall"),
        "{messages:#?}"
    );
    assert!(
        messages.contains(&"hall has rejected gossip of other nodes: 7 times malformed_message"),
        "{messages:#?}"
    );
}

#[test]
fn the_advice_names_the_handler_that_blocks_the_queue() {
    let unhealthy = mesh_reports(|all| {
        let queue = &mut all.get_mut("hall").unwrap()["queues"][0];
        (queue["oldest_ms"], queue["running"], queue["running_ms"]) =
            (json!(4000), json!("place"), json!(4100));
    });
    let found = check(&unhealthy, &[("queue", false, "echo.Echo on hall")]);
    assert!(found[0].advice.starts_with("all calls wait for `place`"), "{found:#?}");
    assert!(!found[0].advice.contains("more nodes"), "{found:#?}");
}

#[test]
fn transient_findings_are_dropped() {
    let (transient, persistent) =
        (warning("split", "attic", "", ""), warning("queue", "echo.Echo on hall", "1", ""));
    let later = Finding { what: "2".to_owned(), ..persistent.clone() };
    let new_finding = warning("clock", "hall", "", "");
    assert_eq!(confirmed(&[transient, persistent], vec![later.clone(), new_finding]), [later]);
}

#[test]
fn a_node_that_dies_between_two_rounds_is_found() {
    let (silent, gone) = (warning("no_answer", "attic", "", ""), warning("gone", "attic", "", ""));
    let other = warning("gone", "hall", "", "");
    assert_eq!(confirmed(&[silent], vec![gone.clone(), other]), [gone]);
}

#[test]
fn a_dead_node_is_not_reported_if_any_node_knows_a_newer_incarnation() {
    let replaced = |incarnation: u64| {
        mesh_reports(|all| {
            all.get_mut("attic").unwrap()["gone"] = json!([{
                "name": "shed", "id": "id", "state": "gone", "addresses": [], "services": [], "zone": null,
                "incarnation": 2, "connected": false, "round_trip_us": null, "gone_ms": 1
            }]);
            all.get_mut("hall").unwrap()["departures"] =
                json!([{"name": "shed", "incarnation": incarnation, "addresses": []}]);
        })
    };
    check(&replaced(2), &[]);
    check(&replaced(1), &[("gone", false, "shed")]);
}
