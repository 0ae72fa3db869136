//! Reminders, schedules and singletons, in virtual time.

use std::{future::ready, sync::Arc, time::Duration};

use parking_lot::Mutex;
use qmesh::{
    prelude::*,
    testing::{Fault, MemoryStore, Mesh},
};
use qmesh_store::Cron;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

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
#[ignore = "slow"]
async fn slow_reminders_are_replaced_cancelled_and_fire_after_a_move_without_a_call() {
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
    let failure = alarm(0).set("rnig", Some(1)).await.unwrap_err();
    assert!(failure.reason() == qmesh::Reason::BadReply && failure.detail().contains("rnig"), "{failure}");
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

#[tokio::test(start_paused = true)]
async fn slow_jobs_delay_no_reminder_of_another_entity() {
    let rung = Arc::new(Mutex::new(None));
    let log = Arc::clone(&rung);
    let mesh = Mesh::builder().nodes(1).furnish(move |_, node| {
        let log = Arc::clone(&log);
        let server = AlarmServer::per_key(|_| Clock::default())
            .durable(MemoryStore::new())
            .reminder("slow", async |_: &mut Clock, _: &Context| sleep(60 * MINUTE).await)
            .reminder("ring", move |_: &mut Clock, _: &Context| {
                *log.lock() = Some(Instant::now());
                ready(())
            });
        node.serve(server)
    });
    let mesh = mesh.build().await;
    let alarms = mesh.client::<AlarmClient>(0);
    for wave in 0..28 {
        let set = |key| alarms.by_key(&format!("{wave}/{key}")).set("slow", Some(3));
        let results = JoinSet::from_iter((0..200).map(set)).join_all().await;
        assert_eq!(results, vec![Ok(0); 200]);
    }
    let start = Instant::now();
    alarms.by_key("ada").set("ring", Some(6)).await.unwrap();
    sleep(MINUTE / 6).await;
    assert_eq!(rung.lock().map(|at| (at - start).as_secs()), Some(6));
}

#[tokio::test(start_paused = true)]
async fn doctor_reports_failing_and_hanging_jobs_until_they_end() {
    let store = MemoryStore::new();
    let mesh = Mesh::builder().nodes(1).furnish(move |_, node| {
        let server = AlarmServer::per_key(|_| Clock::default())
            .durable(store.clone())
            .reminder("charge", async |_: &mut Clock, _: &Context| Err("the card was declined"))
            .reminder("slow", async |_: &mut Clock, _: &Context| sleep(3 * MINUTE).await);
        node.serve(server)
    });
    let mesh = mesh.build().await;
    let alarm = || mesh.client::<AlarmClient>(0).by_key("ada");
    let found_after = async |time, kind| {
        sleep(time).await;
        let findings = mesh.node(0).diagnose().await.findings;
        String::from_iter(findings.into_iter().filter(|it| it.kind == kind).map(|it| it.what))
    };
    alarm().set("charge", Some(1)).await.unwrap();
    let found = found_after(MINUTE / 2, "reminder_failing").await;
    assert!(found.contains("ada") && found.contains("declined"), "{found}");
    // The next attempt is minutes away, so only the store knows of the failure.
    sleep(8 * MINUTE + MINUTE / 2).await;
    mesh.crash(0);
    mesh.restart(0).await;
    assert!(found_after(MINUTE / 2, "reminder_failing").await.contains("declined"));
    alarm().set("charge", None).await.unwrap();
    alarm().set("slow", Some(1)).await.unwrap();
    assert_eq!(found_after(MINUTE / 2, "reminder_failing").await, "");
    assert!(found_after(MINUTE, "reminder_overdue").await.contains("slow"));
    assert_eq!(found_after(2 * MINUTE, "reminder_overdue").await, "");
}

#[tokio::test(start_paused = true)]
async fn a_backward_step_of_the_clock_ends_a_backoff_unless_it_passes_the_reminders_date() {
    // More than the search for them reads without finding one.
    const ENTITIES: usize = 100;
    for (restarts, back_hours, runs_each) in [(false, 4, 2), (true, 4, 2), (false, 12, 1)] {
        let store = MemoryStore::new();
        let runs = Arc::new(Mutex::new(0));
        let counted = Arc::clone(&runs);
        let mesh = Mesh::builder().nodes(1).furnish(move |_, node| {
            let runs = Arc::clone(&counted);
            let fails_once = move |clock: &mut Clock, _: &Context| {
                clock.0 += 1;
                *runs.lock() += 1;
                ready(if clock.0 == 1 { Err("not now") } else { Ok(()) })
            };
            let server = AlarmServer::per_key(|_| Clock::default()).durable(store.clone());
            node.serve(server.reminder("ring", fails_once))
        });
        let mesh = mesh.build().await;
        for key in 0..ENTITIES {
            mesh.client::<AlarmClient>(0).by_key(&key.to_string()).set("ring", Some(60)).await.unwrap();
        }
        mesh.inject(Fault::ClockJump(0, 8 * 3_600_000)).await;
        while *runs.lock() == 0 {
            sleep(Duration::from_millis(100)).await;
        }
        sleep(Duration::from_millis(400)).await;
        assert_eq!(*runs.lock(), ENTITIES);

        mesh.inject(Fault::ClockJump(0, -back_hours * 3_600_000)).await;
        if restarts {
            mesh.crash(0);
            mesh.restart(0).await;
        }
        sleep(Duration::from_secs(20)).await;
        assert_eq!(*runs.lock(), runs_each * ENTITIES, "{back_hours} hours, restarts: {restarts}");
        mesh.inject(Fault::ClockJump(0, back_hours * 3_600_000)).await;
        sleep(Duration::from_secs(5)).await;
        assert_eq!(*runs.lock(), 2 * ENTITIES);
    }
}

#[tokio::test(start_paused = true)]
async fn a_schedule_runs_once_after_a_suspend_and_never_twice_for_one_time() {
    let mesh = Mesh::builder().nodes(1).furnish(|_, node| {
        let hourly = Cron::new("0 * * * *", "UTC").unwrap();
        let server = AlarmServer::singleton(Clock::default).durable(MemoryStore::new());
        node.serve(server.schedule(hourly, async |clock: &mut Clock, _: &Context| clock.0 += 1))
    });
    let mesh = mesh.build().await;
    let alarm = mesh.client::<AlarmClient>(0);
    let before = alarm.set("none", None).await.unwrap();
    for (hours, runs) in [(8, 1), (-3, 1), (3, 1), (1, 2)] {
        mesh.inject(Fault::ClockJump(0, hours * 3_600_000)).await;
        sleep(Duration::from_secs(3)).await;
        assert_eq!(alarm.set("none", None).await, Ok(before + runs), "{hours}");
    }
}
