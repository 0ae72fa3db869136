//! Reminders, schedules and singletons, in virtual time.

use std::{future::ready, sync::Arc, time::Duration};

use parking_lot::Mutex;
use qmesh::{
    prelude::*,
    testing::{MemoryStore, Mesh},
};
use qmesh_store::Cron;
use tokio::time::{Instant, sleep};

#[qmesh::service(name = "test.Alarm")]
trait Alarm {
    async fn set(&mut self, cx: &Context, name: String, seconds: Option<u64>) -> u32;
}

/// Counts its jobs.
#[derive(Default, Serialize, Deserialize, Describe)]
struct Clock(u32);

impl Alarm for Clock {
    async fn set(&mut self, cx: &Context, name: String, seconds: Option<u64>) -> u32 {
        match seconds {
            Some(seconds) => cx.remind(&name, Duration::from_secs(seconds)),
            None => cx.cancel_reminder(&name),
        }
        self.0
    }
}

const MINUTE: Duration = Duration::from_secs(60);

#[tokio::test(start_paused = true)]
async fn reminders_are_replaced_cancelled_and_fire_after_a_move_without_a_call() {
    let (store, rung) = (MemoryStore::new(), Arc::new(Mutex::new(Vec::new())));
    let log = Arc::clone(&rung);
    let mesh = Mesh::builder().nodes(3).furnish(move |site, node| {
        let log = Arc::clone(&log);
        let ring = move |clock: &mut Clock, cx: &Context| {
            clock.0 += 1;
            log.lock().push((cx.reminder().unwrap(), Instant::now()));
            ready(())
        };
        let server = AlarmServer::per_key(|_| Clock::default()).durable(store.clone()).reminder("ring", ring);
        if site.number() < 2 { node.serve(server) } else { node }
    });
    let mesh = mesh.build().await;
    let (alarm, start) = (|key: u32| mesh.client::<AlarmClient>(2).by_key(&key.to_string()), Instant::now());
    for key in 0..8 {
        for (name, seconds) in
            [("ring/a", Some(60)), ("ring/b", Some(60)), ("ring/a", Some(3600)), ("ring/b", None)]
        {
            alarm(key).set(name, seconds).await.unwrap();
        }
    }
    assert!(alarm(0).set("rnig", Some(1)).await.unwrap_err().detail().contains("rnig"));
    mesh.crash(0);
    mesh.crash(1);
    mesh.restart(1).await;
    sleep(120 * MINUTE).await;
    let rung: Vec<_> =
        rung.lock().iter().map(|(name, at)| (name.clone(), (*at - start).as_secs() / 3)).collect();
    assert_eq!(rung, vec![("ring/a".to_owned(), 1200); 8]);
    assert_eq!(alarm(3).set("ring", None).await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn a_singleton_runs_its_schedule_without_a_call_and_fails_over() {
    let (store, runs) = (MemoryStore::new(), Arc::new(Mutex::new(Vec::new())));
    let log = Arc::clone(&runs);
    let mesh = Mesh::builder().nodes(3).furnish(move |site, node| {
        let (log, number) = (Arc::clone(&log), site.number());
        let tick = move |clock: &mut Clock, _: &Context| {
            clock.0 += 1;
            log.lock().push((clock.0, number));
            ready(())
        };
        let every_minute = Cron::new("* * * * *", "UTC").unwrap();
        node.serve(AlarmServer::singleton(Clock::default).durable(store.clone()).schedule(every_minute, tick))
    });
    let mesh = mesh.build().await;
    sleep(5 * MINUTE).await;
    let owner = runs.lock().last().unwrap().1;
    mesh.crash(owner);
    sleep(5 * MINUTE).await;
    let runs = runs.lock().clone();
    assert_eq!(runs.iter().map(|run| run.0).collect::<Vec<_>>(), Vec::from_iter(1..=10));
    assert!(runs[5..].iter().all(|run| run.1 != owner));
    assert_eq!(mesh.client::<AlarmClient>((owner + 1) % 3).set("none", None).await, Ok(10));
}

/// The entity stays due during its job, so every scan of the store finds it.
#[tokio::test(start_paused = true)]
async fn a_long_job_leaves_room_in_its_queue_for_calls() {
    let mesh = Mesh::builder().nodes(1).furnish(|_, node| {
        let ring = async |clock: &mut Clock, _: &Context| {
            sleep(30 * MINUTE).await;
            clock.0 += 1;
        };
        node.serve(
            AlarmServer::per_key(|_| Clock::default()).durable(MemoryStore::new()).reminder("ring", ring),
        )
    });
    let mesh = mesh.build().await;
    let alarm = mesh.client::<AlarmClient>(0).by_key("ada");
    alarm.set("ring", Some(1)).await.unwrap();
    sleep(29 * MINUTE).await;
    assert_eq!(alarm.set("ring/other", None).timeout(2 * MINUTE).await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn a_reminder_whose_turn_is_rejected_does_not_postpone_another() {
    let mesh = Mesh::builder().nodes(1).furnish(|_, node| {
        let server = AlarmServer::per_key(|_| Clock::default())
            .durable(MemoryStore::new())
            .reminder("bad", async |_: &mut Clock, cx: &Context| cx.remind("without a job", MINUTE))
            .reminder("ring", async |clock: &mut Clock, _: &Context| clock.0 += 1);
        node.serve(server)
    });
    let mesh = mesh.build().await;
    let alarm = mesh.client::<AlarmClient>(0).by_key("ada");
    let (bad, ring) = tokio::join!(alarm.set("bad", Some(1)), alarm.set("ring", Some(1)));
    assert_eq!((bad, ring), (Ok(0), Ok(0)));
    sleep(10 * MINUTE).await;
    assert_eq!(alarm.set("bad", None).await, Ok(1));
}
