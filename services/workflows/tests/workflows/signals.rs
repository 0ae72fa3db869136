//! A confirmed signal is taken, or reported as untaken.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use qmesh_workflows::{Flow, RunStatus, Stop};
use tokio::time::timeout;

use crate::fixture::{MAIN, SECOND, Site, end, simulate, until};

#[test]
fn a_signal_starts_its_run_if_there_is_none_or_it_has_ended() {
    async fn sum(flow: &mut Flow, count: u32) -> Result<String, Stop> {
        let mut sum = 0;
        for _ in 0..count {
            sum += flow.signal::<u32>("number").await?;
        }
        Ok(sum.to_string())
    }
    simulate(async || {
        let site = Site::of(|| MAIN.server(sum)).await;
        let send = async |count: u32, number: u32| {
            MAIN.signal_with_start(site.caller(), "a", &count, "number", &number).await.unwrap()
        };
        join_all([send(3, 1), send(3, 20)]).await;
        site.crash().await;
        // A run that exists ignores the input.
        assert_eq!(end(&send(9, 300).await).await, "321");
        assert_eq!(end(&send(1, 7).await).await, "7");
    });
}

#[test]
fn a_signal_that_a_loser_has_taken_is_reported_or_put_back() {
    async fn order(flow: &mut Flow, puts_back: u32) -> Result<String, Stop> {
        let loser = async move |flow: &mut Flow| {
            let payment = flow.signal::<u8>("paid");
            let payment = if puts_back == 1 { payment.put_back_if_lost() } else { payment };
            payment.await?;
            flow.signal::<()>("shipped").await
        };
        flow.race("race", loser, async |flow| flow.sleep("deadline", SECOND).await).await?;
        let later = flow.signal::<u8>("paid").within(SECOND).await;
        Ok(format!("{:?}", later.ok()))
    }
    simulate(async || {
        let site = Site::of(|| MAIN.server(order)).await;
        for (puts_back, output, untaken) in [(0_u32, "None", Some(&1)), (1, "Some(7)", None)] {
            let run = site.start(&puts_back.to_string(), puts_back).await;
            run.signal("paid", &7).await.unwrap();
            site.crash().await;
            assert_eq!(end(&run).await, output);
            assert_eq!(run.status().await.unwrap().untaken_signals.get("paid"), untaken);
        }
    });
}

#[test]
fn an_early_signal_of_the_wrong_type_or_name_is_reported() {
    async fn order(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        flow.signal::<()>("go").await?;
        Ok(flow.signal::<u8>("number").within(SECOND).await?.to_string())
    }
    simulate(async || {
        let site = Site::of(|| MAIN.server(order)).await;
        let run = site.start("a", 0).await;
        for name in ["number", "typo", "typo"] {
            run.signal(name, &"seven".to_owned()).await.unwrap();
        }
        run.signal("go", &()).await.unwrap();
        let info = until(&run, RunStatus::Failed).await;
        assert!(info.detail.contains("one has arrived, but does not fit its type"), "{}", info.detail);
        assert_eq!(info.untaken_signals, BTreeMap::from([("number".to_owned(), 1), ("typo".to_owned(), 2)]));
    });
}

#[test]
fn a_run_that_a_signal_starts_gets_or_reports_what_the_ended_run_has_left() {
    async fn first(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        let number = flow.signal::<u32>("number").await?;
        flow.sleep("work", SECOND).await?;
        Ok(number.to_string())
    }
    simulate(async || {
        let site = Site::of(|| MAIN.server(first)).await;
        let send = async |name: &str, number: u32| {
            MAIN.signal_with_start(site.caller(), "a", &0, name, &number).await.unwrap()
        };
        send("number", 1).await;
        send("typo", 0).await;
        assert_eq!(end(&send("number", 2).await).await, "1");
        let run = send("number", 3).await;
        assert_eq!(end(&run).await, "2");
        let untaken = run.status().await.unwrap().untaken_signals;
        assert_eq!(untaken, BTreeMap::from([("number".to_owned(), 1), ("typo".to_owned(), 1)]));
    });
}

#[test]
fn a_signal_that_is_put_back_reaches_a_branch_that_already_waits() {
    async fn loses(flow: &mut Flow) -> Result<(), Stop> {
        let loser = async |flow: &mut Flow| {
            flow.signal::<u8>("paid").put_back_if_lost().await?;
            flow.signal::<()>("shipped").await
        };
        flow.race("race", loser, async |flow| flow.sleep("deadline", 2 * SECOND).await).await
    }
    async fn waits(flow: &mut Flow) -> Result<u8, Stop> {
        flow.sleep("pause", SECOND).await?;
        flow.signal("paid").within(5 * SECOND).await
    }
    simulate(async || {
        let both = async |flow: &mut Flow, _| Ok(flow.join("both", loses, waits).await?.1.to_string());
        let site = Site::of(move || MAIN.server(both)).await;
        let run = site.start("a", 0).await;
        run.signal("paid", &7).await.unwrap();
        assert_eq!(timeout(3 * SECOND, end(&run)).await.unwrap(), "7");
    });
}
