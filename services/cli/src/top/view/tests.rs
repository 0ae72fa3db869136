//! Tests of the rendered screen.

use qmesh::diagnostics::Deadlock;
use ratatui::{Terminal, backend::TestBackend};
use serde_json::json;

use super::*;
use crate::top::view_state::tests::shop;

/// The screen as text, line by line.
fn screen(view: &ViewState, snapshot: &MeshRates, (width, height): (u16, u16)) -> Vec<String> {
    let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
    terminal.draw(|frame| draw(frame, view, snapshot)).unwrap();
    let buffer = terminal.backend().buffer();
    let line = |y: u16| (0..width).map(|x| buffer[(x, y)].symbol()).collect::<String>().trim_end().to_owned();
    (0..height).map(line).collect()
}

/// The first line that contains `text`.
fn line<'a>(screen: &'a [String], text: &str) -> &'a str {
    screen.iter().find(|line| line.contains(text)).unwrap_or_else(|| panic!("no {text} in {screen:#?}"))
}

fn shows(screen: &[String], text: &str) -> bool {
    screen.iter().any(|line| line.contains(text))
}

/// Whether the words appear in the line in this order.
fn has_in_order(line: &str, words: &[&str]) -> bool {
    let mut rest = line;
    words.iter().all(|word| match rest.split_once(word) {
        Some((_, behind)) => {
            rest = behind;
            true
        }
        None => false,
    })
}

#[test]
fn a_large_screen_shows_all_tables() {
    let mut view = ViewState::new();
    view.record_snapshot(&shop());
    let rendered = screen(&view, &shop(), (140, 40));
    assert!(
        has_in_order(
            &rendered[0],
            &["qmesh top", "2 nodes", "3 services", "1600 calls/s", "25% failed", "through a"]
        ),
        "{}",
        rendered[0]
    );
    assert!(
        has_in_order(line(&rendered, "shop.Stock"), &["1200", "33%", "900", "1.4s", "b"]),
        "{rendered:#?}"
    );
    assert!(has_in_order(
        line(&rendered, "SERVICE"),
        &["CALLS/S▼", "FAILED", "P50", "P99", "OPEN", "OLDEST", "NODES", "TREND"]
    ));
    assert!(has_in_order(line(&rendered, "(program)"), &["a", "→ shop.Cart", "b", "400"]), "{rendered:#?}");
    assert!(has_in_order(line(&rendered, "SERVES/S"), &["MAKES/S"]));
    assert!(shows(&rendered, " [1] services (3) ") && shows(&rendered, " [2] nodes (2) "), "{rendered:#?}");
    assert!(shows(&rendered, "▁") || shows(&rendered, "█"), "the trend is drawn");
}

#[test]
fn a_small_screen_shows_one_table_with_its_main_columns() {
    let mut view = ViewState::new();
    let rendered = screen(&view, &shop(), (44, 14));
    assert!(has_in_order(line(&rendered, "SERVICE"), &["CALLS/S", "FAILED", "P99"]), "{rendered:#?}");
    assert!(!shows(&rendered, "NODES") && !shows(&rendered, "who calls whom"), "{rendered:#?}");
    view.pane = Pane::Edges;
    let rendered = screen(&view, &shop(), (44, 14));
    assert!(shows(&rendered, "who calls whom") && !shows(&rendered, "SERVICE"), "{rendered:#?}");
    for size in [(1, 1), (10, 3), (20, 5), (300, 100)] {
        view.shows_help = true;
        screen(&view, &shop(), size);
        for detail in [Detail::Node("b".to_owned()), Detail::Service("shop.Stock".to_owned())] {
            screen(&ViewState { detail: Some(detail), ..ViewState::new() }, &shop(), size);
        }
    }
}

#[test]
fn the_help_fits_into_a_usual_terminal() {
    let mut view = ViewState::new();
    view.shows_help = true;
    let rendered = screen(&view, &shop(), (80, 24));
    for (key, what) in HELP {
        assert!(key.is_empty() || has_in_order(line(&rendered, what), &[key, what]), "{key}: {rendered:#?}");
    }
}

#[test]
fn a_service_shows_its_methods_and_callers() {
    let mut view = ViewState::new();
    view.detail = Some(Detail::Service("shop.Stock".to_owned()));
    let rendered = screen(&view, &shop(), (100, 30));
    assert!(has_in_order(line(&rendered, "900/1024"), &["b", "1.4s"]), "{rendered:#?}");
    assert!(has_in_order(line(&rendered, "take"), &["1200", "33%", "refused 400/s"]), "{rendered:#?}");
    assert!(has_in_order(line(&rendered, "shop.Cart"), &["b", "1200"]), "{rendered:#?}");
    view.detail = Some(Detail::Service("gone.Gone".to_owned()));
    assert!(shows(&screen(&view, &shop(), (100, 30)), "gone.Gone has no instances"));
}

#[test]
fn a_node_shows_what_it_serves_and_its_sessions() {
    let mut view = ViewState::new();
    view.detail = Some(Detail::Node("b".to_owned()));
    let rendered = screen(&view, &shop(), (100, 30));
    assert!(shows(&rendered, "shop.Cart") && shows(&rendered, "idle.Idle"), "{rendered:#?}");
    assert!(
        has_in_order(line(&rendered, "quic"), &["a", "quic", "340µs", "2", "1m 0s", "this node"]),
        "{rendered:#?}"
    );
}

#[test]
fn a_deadlock_is_shown_at_the_top() {
    let mut snapshot = shop();
    let wait = |from: &str, service: &str| {
        json!({
            "from": from, "handler": "work", "handler_id": 1, "exclusive": true, "service": service, "method": "work",
            "node": "b", "for_ms": 4200, "trace": null,
        })
    };
    let circle = json!([["b", wait("shop.Cart", "shop.Stock")], ["b", wait("shop.Stock", "shop.Cart")]]);
    let deadlock = json!({ "circle": circle, "held_up": 7, "for_ms": 4200 });
    snapshot.deadlocks = vec![serde_json::from_value::<Deadlock>(deadlock).unwrap()];
    let rendered = screen(&ViewState::new(), &snapshot, (120, 30));
    let words = [
        "DEADLOCK",
        "shop.Cart/work on b → shop.Stock/work on b → shop.Cart",
        "for 4.2s",
        "7 more calls blocked",
    ];
    assert!(has_in_order(&rendered[1], &words), "{}", rendered[1]);
}

#[test]
fn a_trend_ends_with_the_newest_value_and_scales_to_the_highest() {
    assert_eq!(trend(&[0.0, 1.0, 4.0, 8.0]), "▁▂▅█");
    assert_eq!(trend(&[0.0, 0.0]), "▁▁");
    assert_eq!(trend(&[]), "");
}

#[test]
fn errors_and_the_paused_state_are_shown_at_the_top() {
    let mut view = ViewState::new();
    view.record_error("a gave no answer".to_owned());
    view.is_paused = true;
    let rendered = screen(&view, &shop(), (60, 30));
    assert!(has_in_order(&rendered[0], &["paused", "stale data", "a gave no answer"]), "{}", rendered[0]);
    assert!(!shows(&rendered, "no failures"), "stale numbers are not shown as current: {rendered:#?}");
}

#[test]
fn without_colours_a_row_is_inverted_as_a_whole() {
    let mut view = ViewState::new();
    view.record_snapshot(&shop());
    let mut terminal = Terminal::new(TestBackend::new(100, 30)).unwrap();
    let frame = terminal.draw(|frame| {
        draw(frame, &view, &shop());
        strip_colours(frame);
    });
    let buffer = frame.unwrap().buffer;
    assert!(buffer.content.iter().all(|cell| (cell.fg, cell.bg) == (Color::Reset, Color::Reset)));
    let inverted = buffer.content.iter().filter(|cell| cell.modifier.contains(Modifier::REVERSED)).count();
    assert!(inverted > 90, "the title and the selected row are inverted: {inverted}");
}

#[test]
fn findings_are_above_the_tables_and_a_key_shows_their_advice() {
    let finding = r#"{"severity": "error", "kind": "gone", "about": "b", "what": "b stopped responding", "advice": "restart b"}"#;
    let mut view = ViewState::new();
    view.record_findings(Ok(vec![serde_json::from_str(finding).unwrap(); 4]));
    let tables = screen(&view, &shop(), (80, 24));
    assert!(
        has_in_order(&tables[1], &["error", "b stopped responding"])
            && has_in_order(&tables[4], &["d", "4 findings"]),
        "{tables:#?}"
    );
    assert!(shows(&tables, "Tab: the other tables") && !shows(&tables, "restart b"), "{tables:#?}");
    view.press(ratatui::crossterm::event::KeyCode::Char('d').into(), &shop());
    assert!(shows(&screen(&view, &shop(), (80, 24)), "restart b"));
    view.record_findings(Err("no answer".to_owned()));
    assert!(shows(&screen(&view, &shop(), (80, 24)), "not known: no answer"));
}

#[test]
fn a_healthy_internal_service_is_folded_until_a_key_or_a_filter_asks_for_it() {
    use ratatui::crossterm::event::KeyCode;

    let mut snapshot = shop();
    snapshot.services[0].service = "state.shop.Cart".to_owned();
    snapshot.services[0].endpoints[0].load.internal = true;
    let after = |keys: &str, snapshot: &MeshRates| {
        let mut view = ViewState::new();
        for key in keys.chars() {
            view.press(KeyCode::Char(key).into(), snapshot);
        }
        screen(&view, snapshot, (140, 40))
    };
    assert!(shows(&after("", &snapshot), "state.shop.Cart"), "it has restarted");
    snapshot.services[0].restarts = 0;
    let folded = after("", &snapshot);
    assert!(shows(&folded, "services (2) + 1 internal (i)") && !shows(&folded, "state."), "{folded:#?}");
    for keys in ["i", "/cart"] {
        assert!(shows(&after(keys, &snapshot), "state.shop.Cart"), "{keys}");
    }
}
