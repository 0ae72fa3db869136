//! An identifier names exactly one thing, through restores, reused ids and other spellings.

use std::{collections::HashSet, time::Duration};

use qmesh::{Code, prelude::*};
use qmesh_workflows::{Flow, RunStatus, Stop, Workflow};
use serde_json::json;
use tokio::time::sleep;

use crate::fixture::{CHILD, MAIN, SECOND, Site, code, effect, end, ledger, simulate, until};

/// The input with which [`payroll`] pays the payees 0 and 1. With a payee's number, it is the child that sends a receipt.
const EVERYONE: u32 = 2;

async fn payroll(flow: &mut Flow, payee: u32) -> Result<String, Stop> {
    if payee == EVERYONE {
        return Ok(flow.each("payees", 0..EVERYONE, pay).await?.concat());
    }
    effect(flow, &format!("receipt {payee}"), Duration::ZERO).await?;
    flow.call("book", ledger(flow).add(payee.to_string())).await?;
    Ok(payee.to_string())
}

async fn pay(flow: &mut Flow, payee: u32) -> Result<String, Stop> {
    let name = payee.to_string();
    flow.signal::<()>(&name).await?;
    effect(flow, &format!("pay {payee}"), Duration::ZERO).await?;
    flow.child("receipt", MAIN, &payee).await
}

/// Runs the payroll twice from one backup, with its signals in either order. The ledger is not restored.
async fn pay_before_and_after_a_restore() -> Site {
    let site = Site::of(|| MAIN.server(payroll)).await;
    let run = site.start("a", EVERYONE).await;
    until(&run, RunStatus::Waiting).await;
    let backup = site.back_up().await;
    for payees in [["0", "1"], ["1", "0"]] {
        site.restore(backup.clone()).await;
        for payee in payees {
            run.signal(payee, &()).await.unwrap();
            sleep(SECOND / 2).await;
        }
        assert_eq!(end(&run).await, "01");
    }
    site
}

#[test]
fn after_a_restore_the_steps_of_branches_and_of_later_children_keep_their_keys() {
    simulate(async || {
        let site = pay_before_and_after_a_restore().await;
        assert_eq!(site.notes.lock().len(), 8);
        assert_eq!(Vec::from_iter(site.keys().values().map(|keys| keys.len())), [1; 4]);
    });
}

#[test]
fn after_a_restore_the_calls_of_later_children_take_effect_once() {
    simulate(async || {
        let site = pay_before_and_after_a_restore().await;
        assert_eq!(site.lines("a").await, ["0", "1"]);
    });
}

#[test]
fn the_key_of_a_signal_belongs_to_the_run_that_got_it() {
    async fn order(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        flow.signal::<()>("approved").await?;
        effect(flow, "ship", SECOND).await?;
        Ok("done".to_owned())
    }
    simulate(async || {
        let site = Site::of(|| MAIN.server(order).retention(60 * SECOND)).await;
        let run = MAIN.run(site.caller(), "a");
        let approve = async || run.client().signal("approved", None).idempotency_key("approval").await;
        let complete = async || {
            site.start("a", 0).await;
            approve().await.unwrap();
            approve().await.unwrap();
            assert!(until(&run, RunStatus::Completed).await.untaken_signals.is_empty());
        };
        assert_eq!(code(approve().await), Some(Code::NotFound));
        complete().await;
        site.admin("state.test.Main", "delete", r#"{"key":"a"}"#).await;
        complete().await;
        site.fast_forward(65 * SECOND).await;
        complete().await;
        assert_eq!(site.keys()["ship"].len(), 3, "each run with this id has its own keys");
    });
}

#[test]
fn an_equal_input_repeats_a_start_whatever_its_spelling() {
    #[derive(Serialize, Deserialize)]
    struct Order {
        tags: HashSet<String>,
        route: Vec<u8>,
        coupon: Option<String>,
    }
    const ORDER: Workflow<Order, ()> = Workflow::new("test.Order");
    simulate(async || {
        let site = Site::of(|| ORDER.server(async |_, _| Ok(()))).await;
        let run = ORDER.run(site.caller(), "a");
        for (input, is_equal) in [
            (json!({"tags": ["a", "b"], "route": [1, 2]}), true),
            (json!({"tags": ["b", "a"], "route": [1, 2]}), true),
            (json!({"tags": ["a", "b"], "route": [1, 2], "coupon": null}), true),
            (json!({"tags": ["a", "b"], "route": [2, 1]}), false),
            (json!({"tags": ["a", "b"], "route": [1, 2], "coupon": ""}), false),
        ] {
            let started = run.client().start(Some(input.clone())).await;
            assert_eq!(code(started), (!is_equal).then_some(Code::AlreadyExists), "{input}");
        }
    });
}

#[test]
fn a_child_whose_id_is_taken_gets_another_unless_its_parent_chose_it() {
    const OTHER: Workflow<u32, String> = Workflow::new("test.Other");
    async fn parent(flow: &mut Flow, input: u32) -> Result<String, Stop> {
        let is_chosen = flow.id() == "chooses";
        let child = flow.child("part", CHILD, &input);
        let child = if is_chosen { child.id("a/part") } else { child };
        child.await
    }
    async fn child(flow: &mut Flow, input: u32) -> Result<String, Stop> {
        effect(flow, "work", Duration::ZERO).await?;
        Ok(input.to_string())
    }
    simulate(async || {
        let site =
            Site::new(1, 0, || vec![MAIN.server(parent), OTHER.server(parent), CHILD.server(child)]).await;
        assert_eq!(end(&site.start("a", 1).await).await, "1");
        assert_eq!(end(&OTHER.start(site.caller(), "a", &1).await.unwrap()).await, "1");
        CHILD.start(site.caller(), "b/part", &2).await.unwrap();
        assert_eq!(end(&site.start("b", 3).await).await, "3");
        assert_eq!(site.keys()["work"].len(), 4);
        assert!(end(&site.start("chooses", 1).await).await.contains("exists with another parent"));
    });
}
