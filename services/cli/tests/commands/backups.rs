//! `qmesh backup`, `qmesh restore` and `qmesh state pause`, with a bank whose entities call each other.

#[path = "../../../../examples/bank/account.rs"]
#[expect(unreachable_pub, reason = "libraries share the file")]
mod account;
#[path = "../../../../tests/durable/src/teller.rs"]
#[expect(unreachable_pub, reason = "libraries share the file")]
mod teller;

use std::{fs, time::Duration};

use futures_util::future::join_all;
use qmesh::{Outcome, prelude::*};
use qmesh_store::Configured;
use qmesh_test_support::{postgres::Server, wait::eventually};
use tokio::time::sleep;

use self::{
    account::{AccountClient, Ledger},
    teller::TellerClient,
};
use crate::{host::Host, state::node};

const ACCOUNTS: u64 = 16;
const OPENING: Ledger = Ledger { cents: 1_000_000, bookings: 1 };
const PATIENCE: Duration = Duration::from_secs(60);

/// Starts two nodes. They share a database, or have one service each in a file.
async fn start(host: &Host, store: &str) -> [Node; 2] {
    start_with(host, |name| node(host, name), store).await
}

async fn start_with(host: &Host, node: impl Fn(&str) -> qmesh::NodeBuilder, store: &str) -> [Node; 2] {
    let first = node("first").state_store(store).serve(account::server(Configured));
    let second = node("second").state_store(store).serve(teller::server(Configured));
    let (first, second) = match store {
        "" => (first, second),
        _ => (first.serve(teller::server(Configured)), second.serve(account::server(Configured))),
    };
    let nodes = [first.start().await.unwrap(), second.start().await.unwrap()];
    let instances = if store.is_empty() { 2 } else { 4 };
    for name in ["first", "second"] {
        host.eventually(&["services", "--node", name], |services| {
            let banks = services
                .as_array()
                .unwrap()
                .iter()
                .filter(|it| it["name"].as_str().unwrap().starts_with("bank."));
            banks.map(|it| it["nodes"].as_array().unwrap().len()).sum::<usize>() == instances
        })
        .await;
    }
    nodes
}

async fn stop(nodes: [Node; 2]) {
    join_all(nodes.iter().map(Node::shutdown)).await;
}

fn account(node: &Node, number: u64) -> AccountClient {
    node.client::<AccountClient>().by_key(&number.to_string())
}

fn teller(node: &Node, number: u64) -> TellerClient {
    node.client::<TellerClient>().by_key(&number.to_string())
}

/// The receiver and the cents of a teller's order. Each teller pays from the account with its own number.
const fn transfer(teller: u64, order: u64) -> (u64, u64) {
    ((teller + order * 7) % ACCOUNTS, 1 + (teller * 13 + order) % 50)
}

/// Waits until the ledgers show each accepted order once, and returns the number of orders.
async fn audit(host: &Host, node: &Node) -> u64 {
    for service in ["bank.Teller", "bank.Account"] {
        let is_idle =
            |list: &serde_json::Value| list.as_array().unwrap().iter().all(|it| it["due"].is_null());
        host.eventually(&["state", "list", service], is_idle).await;
    }
    let (mut expected, mut orders) =
        (std::collections::BTreeMap::from_iter((0..ACCOUNTS).map(|it| (it, OPENING))), 0);
    for from in 0..ACCOUNTS {
        for order in 0..teller(node, from).accepted().await.unwrap() {
            let (to, cents) = transfer(from, order);
            for (number, change) in [(from, cents.wrapping_neg()), (to, cents)] {
                let Ledger { cents, bookings } = expected[&number];
                expected.insert(number, Ledger { cents: cents.wrapping_add(change), bookings: bookings + 1 });
            }
            orders += 1;
        }
    }
    for (number, ledger) in expected {
        assert_eq!(account(node, number).statement().await, Ok(ledger), "account {number}");
    }
    orders
}

async fn back_up_under_load_and_restore(old_store: &str, new_store: &str) {
    let (old, new) = (Host::new(), Host::new());
    let (nodes, confirmed) = (start(&old, old_store).await, std::cell::Cell::new(0));
    for number in 0..ACCOUNTS {
        account(&nodes[0], number).deposit(OPENING.cents).await.unwrap();
    }
    let load = join_all((0..ACCOUNTS).map(async |from| {
        for order in 0..=u64::MAX {
            let (to, cents) = transfer(from, order);
            teller(&nodes[0], from)
                .order(from.to_string(), to.to_string(), cents)
                .timeout(PATIENCE)
                .await
                .unwrap();
            confirmed.set(confirmed.get() + 1);
            sleep(Duration::from_millis(cents)).await;
        }
    }));
    let backups = async {
        let mut backups = Vec::new();
        for round in 1..=3 {
            eventually(PATIENCE, "orders", async || confirmed.get() > 50 * round).await;
            let directory = new.path().join(round.to_string());
            backups.push((round.to_string(), confirmed.get()));
            old.json(&["backup", directory.to_str().unwrap()]).await;
        }
        backups
    };
    let backups = tokio::select! { backups = backups => backups, _ = load => unreachable!() };
    stop(nodes).await;
    drop(old);
    let nodes = start(&new, new_store).await;
    for (directory, confirmed) in backups.iter().rev() {
        // The second restore replaces entities whose reminders and outboxes are running.
        for directory in ["3", directory] {
            new.json(&["restore", directory, "--replace"]).await;
        }
        assert!(audit(&new, &nodes[1]).await >= *confirmed);
    }
    stop(nodes).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn slow_transfers_stay_exact_across_a_backup_and_the_loss_of_all_nodes() {
    Box::pin(back_up_under_load_and_restore("", "")).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn transfers_stay_exact_when_they_move_to_and_from_postgres() {
    Box::pin(back_up_under_load_and_restore(&Server::start().url(), "")).await;
    Box::pin(back_up_under_load_and_restore("", &Server::start().url())).await;
}

#[tokio::test]
async fn a_due_reminder_waits_for_the_last_import_even_across_a_restart() {
    let (old, new) = (Host::new(), Host::new());
    let nodes = start(&old, "").await;
    account(&nodes[0], 0).deposit(10_000).await.unwrap();
    teller(&nodes[0], 0).order("0", "1", 1500).await.unwrap();
    old.json(&["state", "pause", "--all"]).await;
    let failure = account(&nodes[0], 0).deposit(1).retries(0).await.unwrap_err();
    assert!(failure.outcome() == Outcome::NotExecuted && failure.detail().contains("paused"), "{failure}");
    old.json(&["backup", new.path().join("all").to_str().unwrap()]).await;
    stop(nodes).await;

    let nodes = start_with(&new, |name| node(&new, name).await_restore(true), "").await;
    assert!(account(&nodes[0], 0).deposit(1).retries(0).await.unwrap_err().detail().contains("paused"));
    new.json(&["state", "import", "bank.Teller", "all/state-bank.Teller.jsonl"]).await;
    new.json(&["state", "pause", "--all"]).await;
    assert!(new.run(&["backup", "half"]).await.stderr.contains("awaits a restore"));
    let imported = new.json(&["state", "list", "bank.Teller"]).await;
    stop(nodes).await;
    let nodes = start(&new, "").await;
    new.eventually_with_code(&["doctor"], |found| found.to_string().contains("state_paused")).await;
    assert_eq!(new.json(&["state", "list", "bank.Teller"]).await, imported);
    new.json(&["state", "import", "bank.Account", "all/state-bank.Account.jsonl"]).await;
    new.json(&["state", "resume", "--all"]).await;
    let paid = Ok(Ledger { cents: 1500, bookings: 1 });
    eventually(PATIENCE, "the transfer", async || account(&nodes[0], 1).statement().await == paid).await;
    stop(nodes).await;
}

#[tokio::test]
async fn a_transfer_survives_a_change_of_the_store_by_single_imports() {
    let host = Host::new();
    let start = async |store: &str| {
        let node = node(&host, "bank").state_store(store).serve(account::server(Configured));
        let node = node.serve(teller::server(Configured)).start().await.unwrap();
        let has_both = |all: &serde_json::Value| all.to_string().matches("\"state.bank.").count() == 2;
        host.eventually(&["services"], has_both).await;
        node
    };
    let bank = start("").await;
    account(&bank, 0).deposit(10_000).await.unwrap();
    host.json(&["state", "pause", "bank.Account"]).await;
    teller(&bank, 0).order("0", "1", 1500).await.unwrap();
    for service in ["bank.Teller", "bank.Account"] {
        host.json(&["state", "export", service, service]).await;
    }
    bank.shutdown().await;

    let bank = start(host.path().to_str().unwrap()).await;
    host.json(&["state", "import", "bank.Teller", "bank.Teller", "--replace"]).await;
    let early = account(&bank, 0).deposit(1).retries(0).await.unwrap_err();
    assert_eq!(early.outcome(), Outcome::NotExecuted, "{early}");
    host.json(&["state", "import", "bank.Account", "bank.Account", "--replace"]).await;
    let paid = Ok(Ledger { cents: 1500, bookings: 1 });
    eventually(PATIENCE, "the transfer", async || account(&bank, 1).statement().await == paid).await;
    bank.shutdown().await;
}

#[tokio::test]
async fn a_backup_has_maps_mailboxes_and_the_policy_and_is_verified_before_a_restore() {
    let host = Host::new();
    let (_maps, mail) =
        (host.start(&["map", "serve"]).await, host.start(&["mailbox", "serve", "--name", "mail"]).await);
    host.eventually(&["map", "set", "flags", "beta", "1"], |_| true).await;
    host.eventually(&["mailbox", "send", "billing", "hello", "--id", "1"], |_| true).await;
    fs::write(host.path().join("policy.toml"), "# no rules\n").unwrap();
    host.json(&["policy", "apply", "policy.toml"]).await;
    let saved = host.json(&["backup", "monday"]).await;
    assert!(saved["messages"] == 1 && saved["services"]["replica.MapOwner"]["entities"] == 1, "{saved}");
    assert_eq!(fs::read_to_string(host.path().join("monday/policy.toml")).unwrap(), "# no rules\n");
    host.json(&["map", "set", "flags", "beta", "2"]).await;
    assert!(host.json(&["backup", "tuesday", "replica.MapOwner"]).await["messages"].is_null());
    let refused = async |command: &[&str], reason| {
        let run = host.run(command).await;
        assert!(run.code != 0 && run.stderr.contains(reason), "{run:?}");
        assert_eq!(host.json(&["map", "get", "flags", "beta"]).await["value"], 2);
    };
    refused(&["backup", "monday"], "not a new directory").await;
    refused(&["restore", "monday"], "--replace").await;
    let [file, later] =
        ["monday", "tuesday"].map(|day| host.path().join(day).join("state-replica.MapOwner.jsonl"));
    let [whole, later] = [&file, &later].map(|file| fs::read_to_string(file).unwrap());
    for (content, reason) in [(later, "another backup"), (whole.replace("flags", "flaws"), "checksum")] {
        fs::write(&file, content).unwrap();
        refused(&["restore", "monday", "--replace"], reason).await;
    }
    fs::write(&file, whole).unwrap();
    host.json(&["mailbox", "purge", "billing", "--as", "billing"]).await;
    host.json(&["restore", "monday", "--replace"]).await;
    assert_eq!(host.json(&["backup", "thursday"]).await["messages"], 1, "a handled message returns");
    assert_eq!(host.json(&["map", "get", "flags", "beta"]).await["value"], 1);

    mail.signal("KILL");
    host.eventually(&["nodes"], |nodes| nodes.as_array().unwrap().len() == 1).await;
    assert!(host.run(&["backup", "friday"]).await.stderr.contains("--without mail"));
    assert!(host.json(&["backup", "friday", "--without", "mail"]).await["messages"].is_null());
}

#[tokio::test]
async fn a_backup_directory_of_format_1_is_restored() {
    let host = Host::new();
    let _nodes = (host.start(&["map", "serve"]).await, host.start(&["mailbox", "serve"]).await);
    let sample = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/commands/backup-1");
    host.json(&["restore", sample]).await;
    assert_eq!(host.json(&["map", "get", "flags", "beta"]).await["value"], 1);
    assert_eq!(host.json(&["backup", "again"]).await["messages"], 1);
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn damage_in_postgres_is_reported_without_a_call_and_fails_a_backup() {
    let (host, database) = (Host::new(), Server::start());
    let serve = ["map", "serve", "--state-store", &database.url()];
    let maps = host.start(&serve).await;
    for (map, key) in [("renamed", "a"), ("postponed", "a"), ("cut", "a"), ("cut", "b"), ("whole", "a")] {
        host.eventually(&["map", "set", map, key, "1"], |_| true).await;
    }
    maps.signal("TERM");
    maps.exited().await;
    database.sql(
        "UPDATE qmesh_entities SET key = 'renamee' WHERE key = 'renamed';
         UPDATE qmesh_entities SET due = 1e14 WHERE key = 'postponed';
         DELETE FROM qmesh_entity_rows WHERE key = 'cut' AND id = 'b'",
    );
    let _maps = host.start(&serve).await;
    let names_both =
        |found: &serde_json::Value| ["renamee", "postponed"].iter().all(|it| found.to_string().contains(it));
    host.eventually_with_code(&["doctor"], names_both).await;
    assert_eq!(host.json(&["map", "get", "whole", "a"]).await["value"], 1);
    let cut = host.run(&["map", "set", "cut", "c", "1"]).await;
    assert!(cut.code != 0 && cut.stderr.contains("rows are missing"), "{cut:?}");
    let saved = host.run(&["backup", "monday"]).await;
    assert!(saved.code == 1 && saved.stderr.contains("damaged rows: 2"), "{saved:?}");
}

#[tokio::test]
#[ignore = "slow"]
async fn slow_a_backup_fails_without_a_service_whose_store_is_lost() {
    let host = Host::new();
    stop(start(&host, "").await).await;
    fs::remove_file(host.path().join(".qmesh/nodes/first/state-bank.Account.db")).unwrap();
    let first = node(&host, "first").serve(account::server(Configured)).serve(teller::server(Configured));
    let first = first.start().await.unwrap();
    teller(&first, 0).accepted().await.unwrap();
    let run = host.run(&["backup", "monday"]).await;
    assert!(run.code != 0 && run.stderr.contains("bank.Account"), "{run:?}");
    host.json(&["backup", "monday", "bank.Teller"]).await;
    first.shutdown().await;
}

#[tokio::test]
async fn a_drained_instance_with_a_version_takes_part_in_a_backup_and_a_restore() {
    let (host, store, mut nodes) = (Host::new(), qmesh::testing::MemoryStore::new(), Vec::new());
    for name in ["first", "second"] {
        let node = node(&host, name).service_version("2.0").serve(account::server(store.clone()));
        nodes.push(node.start().await.unwrap());
        host.eventually(&["services", "--node", "first"], |services| services.to_string().contains(name))
            .await;
    }
    account(&nodes[0], 0).deposit(5).await.unwrap();
    host.json(&["drain", "first"]).await;
    host.json(&["backup", "monday"]).await;
    account(&nodes[0], 0).deposit(5).await.unwrap();
    host.json(&["restore", "monday", "--replace"]).await;
    assert_eq!(account(&nodes[0], 0).deposit(1).await, Ok(6));
    join_all(nodes.iter().map(Node::shutdown)).await;
}
