//! Tests of how key presses change the view state.

use serde_json::{Value, json};

use super::*;

/// Call statistics with `rate` calls per second, of which `refused` are refused, and a latency of `us`
/// microseconds.
fn calls(rate: f64, refused: f64, us: u64) -> Value {
    json!({
        "rate": rate, "errors": refused / rate, "failed": { "refused": refused }, "p50_us": us, "p99_us": us,
        "in_flight": 2,
    })
}

/// Merges the fields of `more` into `object`.
fn with(mut object: Value, more: Value) -> Value {
    let more = more.as_object().unwrap().clone();
    object.as_object_mut().unwrap().extend(more);
    object
}

/// Two nodes: `a` calls `shop.Cart` on `b`, which calls `shop.Stock` locally, with occasional failures.
pub(crate) fn shop() -> MeshRates {
    let (cart, stock) = (|us| calls(400.0, 0.0, us), |us| calls(1200.0, 400.0, us));
    let service = |name: &str,
                   (depth, oldest_ms): (u64, u64),
                   [served, called]: [Value; 2],
                   caller: (&str, &str)| {
        let load = json!({
            "node": "b", "service": name, "ready": true, "depth": depth, "capacity": 1024, "oldest_ms": oldest_ms,
            "running": null, "running_ms": 0, "held_up": null, "restarts": 1,
        });
        let method = if name == "shop.Cart" { "add" } else { "take" };
        let methods = with(served.clone(), json!({ "method": method, "called": called }));
        let callers = with(called.clone(), json!({ "from": caller.0, "node": caller.1 }));
        let is_called = called["rate"] != 0.0;
        let row = json!({
            "service": name, "called": called, "depth": depth, "oldest_ms": oldest_ms, "restarts": 1,
            "endpoints": [load], "methods": if is_called { vec![methods] } else { vec![] },
            "callers": if is_called { vec![callers] } else { vec![] },
        });
        with(served, row)
    };
    let node = |name: &str, serves: f64, makes: f64, services: u64, sessions: Value| {
        json!({
            "node": name, "state": "ready", "serves": serves, "makes": makes, "services": services,
            "round_trip_us": sessions[0]["round_trip_us"], "sessions": sessions,
        })
    };
    let none = json!({ "rate": 0.0, "errors": 0.0, "p50_us": null, "p99_us": null, "in_flight": 0 });
    let session = json!([{
        "peer": "a", "path": "quic", "round_trip_us": 340, "dialled": true, "up_ms": 60_000, "channels": 2,
    }]);
    let rates = json!({
        "asked": "a", "seconds": 1.0, "rate": 1600.0, "errors": 0.25, "calls": calls(1600.0, 400.0, 832),
        "services": [
            service("idle.Idle", (0, 0), [none.clone(), none], ("", "")),
            service("shop.Cart", (3, 7), [cart(4608), cart(9216)], ("", "a")),
            service("shop.Stock", (900, 1400), [stock(576), stock(832)], ("shop.Cart", "b")),
        ],
        "nodes": [node("a", 0.0, 400.0, 0, json!([])), node("b", 1600.0, 1200.0, 3, session)],
        "edges": [
            with(cart(9216), json!({ "from": "", "from_node": "a", "service": "shop.Cart", "node": "b" })),
            with(stock(832), json!({ "from": "shop.Cart", "from_node": "b", "service": "shop.Stock", "node": "b" })),
        ],
        "deadlocks": [],
    });
    serde_json::from_value(rates).unwrap()
}

fn press(view: &mut ViewState, keys: &str, snapshot: &MeshRates) -> KeyAction {
    let mut action = KeyAction::Continue;
    for key in keys.chars() {
        let code = match key {
            '\n' => KeyCode::Enter,
            '\t' => KeyCode::Tab,
            '↓' => KeyCode::Down,
            '↑' => KeyCode::Up,
            '⎋' => KeyCode::Esc,
            key => KeyCode::Char(key),
        };
        action = view.press(KeyEvent::from(code), snapshot);
    }
    action
}

fn services(view: &ViewState, snapshot: &MeshRates) -> Vec<String> {
    view.rows(Pane::Services, &snapshot.services).iter().map(|row| row.service.clone()).collect()
}

#[test]
fn services_are_sorted_by_rate_or_by_the_chosen_column() {
    let (mut view, shop) = (ViewState::new(), shop());
    assert_eq!(services(&view, &shop), ["shop.Stock", "shop.Cart", "idle.Idle"]);
    press(&mut view, "r", &shop);
    assert_eq!(services(&view, &shop), ["idle.Idle", "shop.Cart", "shop.Stock"]);
    press(&mut view, "ssss", &shop);
    assert_eq!(view.table(Pane::Services).sort, 5, "sorted by the OPEN column");
    assert_eq!(services(&view, &shop), ["shop.Stock", "shop.Cart", "idle.Idle"]);
}

#[test]
fn services_with_similar_rates_keep_their_order() {
    let (mut view, mut shop) = (ViewState::new(), shop());
    for second in 0..60 {
        for (index, row) in shop.services.iter_mut().enumerate() {
            // Neighbouring services take turns at being the faster one.
            row.called.rate = if (second + index) % 2 == 0 { 19.1 } else { 21.2 };
        }
        view.record_snapshot(&shop);
        if second > 20 {
            assert_eq!(services(&view, &shop), ["idle.Idle", "shop.Cart", "shop.Stock"], "{second}");
        }
    }
    shop.services[2].called.rate = 200.0;
    view.record_snapshot(&shop);
    assert_eq!(services(&view, &shop)[0], "shop.Stock", "a busy service moves up immediately");
}

#[test]
fn numbers_are_compared_by_two_digits() {
    let numbers = [0.0, 0.01, 0.2, 1.4, 9.6, 19.7, 20.3, 1234.0, 1260.0].map(round_for_sorting);
    assert_eq!(
        numbers.map(|number| format!("{number:.1}")),
        ["0.0", "0.0", "0.5", "1.0", "10.0", "20.0", "20.0", "1200.0", "1300.0"]
    );
}

#[test]
fn a_filter_can_be_entered_and_cleared() {
    let (mut view, shop) = (ViewState::new(), shop());
    press(&mut view, "/STOCKq", &shop);
    assert_eq!(view.filter, "STOCKq", "keys are not commands while a filter is typed");
    assert_eq!(services(&view, &shop), [""; 0]);
    view.press(KeyEvent::from(KeyCode::Backspace), &shop);
    press(&mut view, "\n", &shop);
    assert_eq!(services(&view, &shop), ["shop.Stock"]);
    press(&mut view, "⎋", &shop);
    assert_eq!(services(&view, &shop).len(), 3);
}

#[test]
fn a_row_can_be_opened_and_closed() {
    let (mut view, shop) = (ViewState::new(), shop());
    press(&mut view, "↓\n", &shop);
    assert_eq!(view.detail, Some(Detail::Service("shop.Cart".to_owned())));
    press(&mut view, "⎋\t↓↓↓\n", &shop);
    assert_eq!(view.detail, Some(Detail::Node("b".to_owned())), "the selection stops at the last row");
    press(&mut view, "⎋3\n", &shop);
    assert_eq!(
        view.detail,
        Some(Detail::Service("shop.Stock".to_owned())),
        "an edge opens the called service"
    );
}

#[test]
fn the_selection_follows_its_row_when_rows_move() {
    let (mut view, shop) = (ViewState::new(), shop());
    press(&mut view, "↓r\n", &shop);
    assert_eq!(view.detail, Some(Detail::Service("shop.Cart".to_owned())));
}

#[test]
fn q_and_ctrl_c_quit_and_any_key_closes_the_help() {
    let (mut view, shop) = (ViewState::new(), shop());
    assert_eq!(press(&mut view, "?", &shop), KeyAction::Continue);
    assert!(view.shows_help);
    assert_eq!(press(&mut view, "q", &shop), KeyAction::Continue, "any key closes the help");
    assert_eq!(press(&mut view, "q", &shop), KeyAction::Quit);
    let interrupt = KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL);
    press(&mut view, "/", &shop);
    assert_eq!(view.press(interrupt, &shop), KeyAction::Quit, "Ctrl-C quits while a filter is typed");
}

#[test]
fn an_empty_mesh_does_not_panic() {
    let (mut view, none) = (ViewState::new(), MeshRates::default());
    press(&mut view, "↓↑\n\t\n3\nsr G", &none);
    assert_eq!(view.detail, None);
}

#[test]
fn the_trend_has_the_latest_rates_of_existing_services() {
    let (mut view, shop) = (ViewState::new(), shop());
    for _ in 0..30 {
        view.record_snapshot(&shop);
    }
    assert_eq!(view.history["shop.Stock"].len(), HISTORY_MAX);
    view.record_snapshot(&MeshRates::default());
    assert!(view.history.is_empty());
}
