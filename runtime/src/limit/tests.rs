//! Settings, reports and the waits at a limit, in virtual time.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn limiter(max: usize) -> Limiter {
    Limiter::new(Limit::TcpConnections, Some(max))
}

#[test]
fn the_last_setting_overrides_a_programs_value_which_overrides_the_default() {
    let limiters = Limiters::new(&[(Limit::NatsCalls, 1), (Limit::NatsCalls, 2)]);
    assert_eq!(limiters.get(Limit::NatsCalls).with_default(3).max(), 2);
    assert_eq!(limiters.get(Limit::Workers).with_default(3).max(), 3);
    assert_eq!(limiters.get(Limit::Workers).max(), Limit::Workers.default_max());
}

#[tokio::test(start_paused = true)]
async fn a_burst_waits_while_slots_change_hands_and_only_long_waits_are_reported() {
    let limiter = limiter(100);
    let slots = Slots::new(limiter.clone());
    let burst = (0..1000).map(async |_| {
        let _slot = slots.take().await.unwrap();
        sleep(SECOND * 9 / 10).await;
    });
    join_all(burst).await;
    assert_eq!(limiter.times_reached(), 800);
}

#[tokio::test(start_paused = true)]
async fn only_the_first_taker_waits_at_a_stalled_limit() {
    let limiter = limiter(1);
    for (slots, patience) in [(Slots::new(limiter.clone()), 1), (Slots::patient(limiter.clone()), 5)] {
        for _round in 0..2 {
            let _held = slots.take().await.unwrap();
            let start = Instant::now();
            slots.take().await.unwrap_err();
            slots.take().await.unwrap_err();
            assert_eq!(start.elapsed(), patience * SECOND);
        }
    }
    assert_eq!(limiter.times_reached(), 8);
    assert!(limiter.finding().unwrap().contains("tcp.connections"));
    sleep(30 * SECOND).await;
    assert_eq!(limiter.finding(), None);
}

#[tokio::test(start_paused = true)]
async fn an_idle_holder_gives_way_also_after_a_refusal() {
    let slots = Slots::new(limiter(1));
    let held = slots.take().await.unwrap();
    slots.take().await.unwrap_err();
    let idle = async {
        slots.wanted().await;
        drop(held);
    };
    tokio::join!(idle, slots.take()).1.unwrap();
}
