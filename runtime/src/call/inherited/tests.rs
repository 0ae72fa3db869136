//! Tests of how retry budgets, deadlines and nesting depth are inherited.

use std::time::Duration;

use super::*;

/// Computes the deadline and retry budget (`Terms`) of a call that starts now.
fn begin(timeout: Option<Duration>, retries: Option<u32>) -> Result<Terms, Failure> {
    Terms::begin(&Config::local(), timeout, retries, Inheritance::Everything, Instant::now())
}

/// Creates the inherited limits of a handler: one second, three nesting levels, and `retries`.
fn handler(retries: u32) -> Inherited {
    let deadline = Instant::now() + Duration::from_secs(1);
    Inherited::new(Some(deadline), Allowance { hops: 3, retries })
}

#[tokio::test(start_paused = true)]
async fn a_first_attempt_gets_the_default_allowance() {
    let mut terms = begin(None, None).unwrap();
    assert_eq!(terms.grant(), Allowance::USUAL);
}

#[tokio::test(start_paused = true)]
async fn unused_retries_are_returned() {
    let mut terms = begin(None, Some(8)).unwrap();
    // `grant` gives half of the retries to an attempt, `settle` returns those that the attempt did not use,
    // and `withdraw` takes one retry for the call itself.
    assert_eq!(terms.grant().retries, 4);
    terms.settle(Some(1));
    assert_eq!(terms.retries_left(), 7);
    assert_eq!(terms.grant().retries, 3);
    terms.settle(None);
    assert!(terms.withdraw());
    assert_eq!(terms.retries_left(), 3);
    for _ in 0..3 {
        assert!(terms.withdraw());
    }
    assert!(!terms.withdraw());
}

#[tokio::test(start_paused = true)]
async fn calls_of_a_handler_share_its_inherited_budget() {
    let mut handler = handler(8);
    let mut calls = handler.enter(|| {
        let (mut one, mut other) = (begin(None, None).unwrap(), begin(None, None).unwrap());
        assert_eq!(
            (one.grant(), other.grant()),
            (Allowance { hops: 2, retries: 4 }, Allowance { hops: 2, retries: 2 })
        );
        assert_eq!(report().retries_spent, 6);
        (one, other)
    });
    assert_eq!(report().retries_spent, 0, "no handler is being polled");
    handler.enter(|| {
        calls.0.settle(Some(0));
        assert!(calls.1.withdraw());
        assert_eq!(report().retries_spent, 3, "two retries are still granted, and one was used");
        let mut limited_call = begin(None, Some(1)).unwrap();
        assert!(limited_call.withdraw());
        assert!(
            !limited_call.withdraw(),
            "the call's own limit applies, although the handler has more retries"
        );
    });
}

#[tokio::test(start_paused = true)]
async fn nested_calls_fail_after_the_deadline_or_the_hop_limit() {
    let mut handler = handler(0);
    let long = Some(Duration::from_secs(60));
    let inherited = handler.enter(|| begin(long, None).unwrap().deadline);
    assert_eq!(inherited, Instant::now() + Duration::from_micros(937_500));

    tokio::time::advance(Duration::from_secs(1)).await;
    let late = handler.enter(|| begin(long, None).unwrap_err());
    assert_eq!(late.reason(), Reason::DeadlineExceeded);

    let mut deep = Inherited::new(None, Allowance { hops: 0, retries: 8 });
    assert_eq!(deep.enter(|| begin(long, None).unwrap_err()).reason(), Reason::TooManyHops);
}

#[tokio::test(start_paused = true)]
async fn nested_calls_time_out_before_their_handler_does() {
    let now = Instant::now();
    let reserved = |millis| {
        let deadline = now + Duration::from_millis(millis);
        deadline - nested_deadline(deadline, now)
    };
    assert_eq!(reserved(10_000), REPLY_TIME_MAX);
    assert_eq!(reserved(800), Duration::from_millis(50));
    assert_eq!(
        reserved(1),
        Duration::from_micros(62).saturating_add(Duration::from_nanos(500)),
        "even 1 ms leaves time for a nested call"
    );
    assert_eq!(reserved(0), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_panic_in_a_poll_clears_the_thread_local() {
    let mut handler = handler(8);
    let panicked =
        std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| handler.enter(|| panic!("on purpose"))));
    assert!(panicked.is_err());
    assert!(CURRENT.get().is_none());
}

/// In a chain of five services, every attempt of every call fails without a reply.
#[tokio::test(start_paused = true)]
async fn retries_are_not_multiplied() {
    fn call(depth: u32, handler: &mut Inherited, executions: &mut u32) {
        let mut terms = handler.enter(|| begin(None, None).unwrap());
        loop {
            let allowance = handler.enter(|| terms.grant());
            let mut callee = Inherited::new(handler.current.deadline, Allowance { hops: 9, ..allowance });
            match depth {
                1 => *executions += 1,
                _ => call(depth - 1, &mut callee, executions),
            }
            if !handler.enter(|| terms.withdraw()) {
                return;
            }
        }
    }
    let mut executions = 0;
    call(5, &mut handler(16), &mut executions);
    assert!((2..=17).contains(&executions), "{executions} executions of the last service");
}
