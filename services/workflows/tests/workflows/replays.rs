//! A replay repeats what has happened, or blocks the run.

use std::{future::ready, sync::Arc};

use parking_lot::Mutex;
use qmesh::prelude::*;
use qmesh_workflows::{Flow, RunStatus, Stop, Workflow, WorkflowServer, testing::replay};
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::time::sleep;

use crate::fixture::{
    CHILD, MAIN, Notes, Quote, SECOND, Site, blocked, effect, end, ledger, simulate, until,
};

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Renamed {
    rebate: Option<u32>,
}

#[derive(Serialize, Deserialize)]
struct Aliased {
    #[serde(alias = "discount")]
    rebate: Option<u32>,
}

#[derive(Serialize, Deserialize)]
struct Extended {
    discount: Option<u32>,
    coupon: Option<String>,
}

/// The ledger as a changed caller knows it.
#[qmesh::service(name = "test.Ledger")]
pub(crate) trait RenamedLedger {
    #[idempotent]
    async fn quote(&self) -> Renamed;
}

#[test]
fn the_hotel_that_was_offered_is_booked_after_an_eviction() {
    async fn trip(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        let offers = Arc::new(Mutex::new(Vec::new()));
        let shared = Arc::clone(&offers);
        let asking = flow.each("hotels", [2_u32, 1], async move |flow, hotel| {
            effect(flow, &hotel.to_string(), hotel * SECOND).await?;
            shared.lock().push(hotel);
            Ok(())
        });
        asking.await?;
        let offered: u32 = offers.lock()[0];
        flow.set_progress(&offered);
        flow.signal::<()>("approved").await?;
        Ok(offered.to_string())
    }
    simulate(async || {
        let site = Site::of(|| MAIN.server(trip)).await;
        let run = site.start("a", 0).await;
        assert_eq!(run.progress::<u32>().await.unwrap(), 1);
        sleep(15 * SECOND).await;
        run.signal("approved", &()).await.unwrap();
        assert_eq!(end(&run).await, "1");
    });
}

#[test]
fn branches_that_share_a_queue_mail_each_customer_once_through_a_crash() {
    async fn work(flow: &mut Flow, queue: Arc<Mutex<Vec<u32>>>) -> Result<(), Stop> {
        loop {
            let Some(customer) = queue.lock().pop() else { return Ok(()) };
            effect(flow, &customer.to_string(), (1 + customer % 5) * SECOND / 10).await?;
        }
    }
    async fn campaign(flow: &mut Flow, customers: u32) -> Result<String, Stop> {
        let queue = Arc::new(Mutex::new(Vec::from_iter(0..customers)));
        flow.each("workers", 0..4, async move |flow, _| work(flow, queue).await).await?;
        Ok("done".to_owned())
    }
    simulate(async || {
        let site = Site::of(|| MAIN.server(campaign)).await;
        let run = site.start("a", 30).await;
        site.wait_for_notes(15).await;
        site.crash().await;
        assert_eq!(end(&run).await, "done");
        assert_eq!(Vec::from_iter(site.keys().values().map(|keys| keys.len())), [1; 30]);
    });
}

#[test]
fn other_items_or_other_arguments_block_the_run() {
    async fn campaign(flow: &mut Flow, customers: [u32; 3], cents: u32) -> Result<String, Stop> {
        flow.step("pay", |_| ready(Ok::<_, Stop>(()))).arguments(&cents).await?;
        let mailing = flow.each("mail", customers, async |flow, customer| {
            effect(flow, &customer.to_string(), SECOND).await
        });
        mailing.limit(1).await?;
        Ok("done".to_owned())
    }
    fn program(customers: [u32; 3], cents: u32) -> WorkflowServer {
        MAIN.server(async move |flow, _| campaign(flow, customers, cents).await).dependency(Notes::default())
    }
    simulate(async || {
        let site = Site::of(|| program([1, 2, 3], 5)).await;
        let run = site.start("a", 0).await;
        site.wait_for_notes(2).await;
        site.deploy(|| program([3, 2, 1], 5)).await;
        blocked(&run, "all `mail` has other arguments").await;
        assert_eq!(site.notes.lock().len(), 2);

        let exported = site.export("a").await;
        for (changed, message) in [
            (program([3, 2, 1], 5), "all `mail` has other arguments"),
            (program([1, 2, 4], 5), "all `mail` has other arguments"),
            (program([1, 2, 3], 6), "step `pay` has other arguments"),
        ] {
            let error = replay(changed, &exported).await.unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
        }
        replay(program([1, 2, 3], 5), &exported).await.unwrap();
    });
}

/// Reads a discount as a `T`, from the source that the id of the run names.
async fn read<T>(flow: &mut Flow, _: T) -> Result<String, Stop>
where
    T: Serialize + DeserializeOwned + Send + 'static,
{
    let source = flow.id();
    if source == "step" {
        flow.step("read", |_| ready(serde_json::from_value::<T>(json!({"discount": 500})))).await?;
    } else if source == "signal" {
        flow.signal::<T>("read").await?;
    } else if source == "child" {
        flow.child("read", Workflow::<u32, T>::new(CHILD.name()), &0).await?;
    }
    Ok("done".to_owned())
}

#[test]
fn a_stored_value_must_decode_without_loss() {
    const QUOTED: Workflow<Quote, String> = Workflow::new(MAIN.name());
    const QUOTING: Workflow<u32, Quote> = Workflow::new(CHILD.name());
    simulate(async || {
        let child = || QUOTING.server(async |_, _| Ok(Quote { discount: Some(500) }));
        let site = Site::new(1, 0, move || vec![QUOTED.server(read::<Quote>), child()]).await;
        for source in ["input", "step", "signal", "child"] {
            let input = Quote { discount: (source == "input").then_some(500) };
            let run = QUOTED.start(site.caller(), source, &input).await.unwrap();
            if source == "signal" {
                run.signal("read", &Quote { discount: Some(500) }).await.unwrap();
            }
            assert_eq!(end(&run).await, "done");

            let exported = site.export(source).await;
            let renamed = Workflow::<Renamed, String>::new(MAIN.name()).server(read::<Renamed>);
            let error = replay(renamed, &exported).await.unwrap_err().to_string();
            assert!(error.contains("the value of `discount` would be lost"), "{error}");
            let aliased = Workflow::<Aliased, String>::new(MAIN.name()).server(read::<Aliased>);
            replay(aliased, &exported).await.unwrap();
            let extended = Workflow::<Extended, String>::new(MAIN.name()).server(read::<Extended>);
            replay(extended, &exported).await.unwrap();
        }
    });
}

#[test]
fn a_stored_response_must_decode_without_loss() {
    async fn original(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        flow.call("quote", ledger(flow).quote()).await?;
        flow.signal("go").await
    }
    async fn renamed(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        let ledger = flow.client::<RenamedLedgerClient>().by_key(&flow.id());
        flow.call("quote", ledger.quote()).await?;
        flow.signal("go").await
    }
    simulate(async || {
        let site = Site::of(|| MAIN.server(original)).await;
        let run = site.start("a", 0).await;
        until(&run, RunStatus::Waiting).await;
        site.deploy(|| MAIN.server(renamed)).await;
        blocked(&run, "the value of `discount` would be lost").await;
    });
}
