//! Tests of the rendered screen.

use qmesh::Deadlock;
use ratatui::{Terminal, backend::TestBackend};
use serde_json::json;

use super::*;
use crate::top::look::tests::shop;

/// The screen as text, line by line.
fn screen(look: &ViewState, snapshot: &MeshRates, (width, height): (u16, u16)) -> Vec<String> {
    let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
    terminal.draw(|frame| draw(frame, look, snapshot)).unwrap();
    let buffer = terminal.backend().buffer();
    let line = |y: u16| (0..width).map(|x| buffer[(x, y)].symbol()).collect::<String>().trim_end().to_owned();
    (0..height).map(line).collect()
}

/// The first line that holds a text.
fn line<'a>(screen: &'a [String], text: &str) -> &'a str {
    screen.iter().find(|line| line.contains(text)).unwrap_or_else(|| panic!("no {text} in {screen:#?}"))
}

fn holds(screen: &[String], text: &str) -> bool {
    screen.iter().any(|line| line.contains(text))
}

/// Whether the words appear in the line in this order.
fn has(line: &str, words: &[&str]) -> bool {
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
fn a_wide_screen_shows_all_at_once() {
    let mut look = ViewState::new();
    look.saw(&shop());
    let seen = screen(&look, &shop(), (140, 40));
    assert!(
        has(&seen[0], &["qmesh top", "2 nodes", "3 services", "1600 calls/s", "25% errors", "through a"]),
        "{}",
        seen[0]
    );
    assert!(has(line(&seen, "shop.Stock"), &["1200", "33%", "900", "1.4s", "b"]), "{seen:#?}");
    assert!(has(
        line(&seen, "SERVICE"),
        &["CALLS/S▼", "ERRORS", "P50", "P99", "OPEN", "OLDEST", "NODES", "TREND"]
    ));
    assert!(has(line(&seen, "(program)"), &["a", "→ shop.Cart", "b", "400"]), "{seen:#?}");
    assert!(has(line(&seen, "SERVES/S"), &["MAKES/S"]));
    assert!(holds(&seen, " [1] services (3) ") && holds(&seen, " [2] nodes (2) "), "{seen:#?}");
    assert!(holds(&seen, "▁") || holds(&seen, "█"), "the trend is drawn");
}

#[test]
fn a_small_screen_shows_one_table_and_what_matters_most_of_it() {
    let mut look = ViewState::new();
    let seen = screen(&look, &shop(), (44, 14));
    assert!(has(line(&seen, "SERVICE"), &["CALLS/S", "ERRORS", "P99"]), "{seen:#?}");
    assert!(!holds(&seen, "NODES") && !holds(&seen, "who calls whom"), "{seen:#?}");
    look.pane = Pane::Edges;
    let seen = screen(&look, &shop(), (44, 14));
    assert!(holds(&seen, "who calls whom") && !holds(&seen, "SERVICE"), "{seen:#?}");
    for size in [(1, 1), (10, 3), (20, 5), (300, 100)] {
        look.shows_help = true;
        screen(&look, &shop(), size);
        for inside in [Detail::Node("b".to_owned()), Detail::Service("shop.Stock".to_owned())] {
            screen(&ViewState { inside: Some(inside), ..ViewState::new() }, &shop(), size);
        }
    }
}

#[test]
fn the_help_fits_into_a_usual_terminal() {
    let mut look = ViewState::new();
    look.shows_help = true;
    let seen = screen(&look, &shop(), (80, 24));
    for (key, what) in HELP {
        assert!(key.is_empty() || has(line(&seen, what), &[key, what]), "{key}: {seen:#?}");
    }
}

#[test]
fn a_service_shows_its_methods_and_callers() {
    let mut look = ViewState::new();
    look.inside = Some(Detail::Service("shop.Stock".to_owned()));
    let seen = screen(&look, &shop(), (100, 30));
    assert!(has(line(&seen, "900/1024"), &["b", "1.4s"]), "{seen:#?}");
    assert!(has(line(&seen, "take"), &["1200", "33%", "refused 400/s"]), "{seen:#?}");
    assert!(has(line(&seen, "shop.Cart"), &["b", "1200"]), "{seen:#?}");
    look.inside = Some(Detail::Service("gone.Gone".to_owned()));
    assert!(holds(&screen(&look, &shop(), (100, 30)), "gone.Gone has no instances"));
}

#[test]
fn a_node_shows_what_it_serves_and_its_sessions() {
    let mut look = ViewState::new();
    look.inside = Some(Detail::Node("b".to_owned()));
    let seen = screen(&look, &shop(), (100, 30));
    assert!(holds(&seen, "shop.Cart") && holds(&seen, "idle.Idle"), "{seen:#?}");
    assert!(has(line(&seen, "quic"), &["a", "quic", "340µs", "2", "1m 0s", "this node"]), "{seen:#?}");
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
    let seen = screen(&ViewState::new(), &snapshot, (120, 30));
    let words = [
        "DEADLOCK",
        "shop.Cart/work on b → shop.Stock/work on b → shop.Cart",
        "for 4.2s",
        "7 more calls wait",
    ];
    assert!(has(&seen[1], &words), "{}", seen[1]);
}

#[test]
fn a_trend_ends_with_the_newest_value_and_scales_to_the_highest() {
    assert_eq!(trend(&[0.0, 1.0, 4.0, 8.0]), "▁▂▅█");
    assert_eq!(trend(&[0.0, 0.0]), "▁▁");
    assert_eq!(trend(&[]), "");
}

#[test]
fn errors_and_the_paused_state_are_shown_at_the_top() {
    let mut look = ViewState::new();
    look.missed("a gave no answer".to_owned());
    look.is_paused = true;
    let seen = screen(&look, &shop(), (60, 30));
    assert!(has(&seen[0], &["paused", "old numbers", "a gave no answer"]), "{}", seen[0]);
    assert!(!holds(&seen, "no errors"), "what was true once is not told as if it were now: {seen:#?}");
}

#[test]
fn without_colours_a_row_is_inverted_as_a_whole() {
    let mut look = ViewState::new();
    look.saw(&shop());
    let mut terminal = Terminal::new(TestBackend::new(100, 30)).unwrap();
    let frame = terminal.draw(|frame| {
        draw(frame, &look, &shop());
        strip_colours(frame);
    });
    let buffer = frame.unwrap().buffer;
    assert!(buffer.content.iter().all(|cell| (cell.fg, cell.bg) == (Color::Reset, Color::Reset)));
    let inverted = buffer.content.iter().filter(|cell| cell.modifier.contains(Modifier::REVERSED)).count();
    assert!(inverted > 90, "the title and the row that is selected: {inverted}");
}

#[test]
fn findings_are_above_the_tables_and_a_key_shows_their_advice() {
    let finding = r#"{"severity": "error", "kind": "gone", "about": "b", "what": "b stopped responding", "advice": "restart b"}"#;
    let mut look = ViewState::new();
    look.diagnosed(Ok(vec![serde_json::from_str(finding).unwrap(); 4]));
    let tables = screen(&look, &shop(), (80, 24));
    assert!(
        has(&tables[1], &["error", "b stopped responding"]) && has(&tables[4], &["d", "4 findings"]),
        "{tables:#?}"
    );
    assert!(holds(&tables, "Tab: the other tables") && !holds(&tables, "restart b"), "{tables:#?}");
    look.press(ratatui::crossterm::event::KeyCode::Char('d').into(), &shop());
    assert!(holds(&screen(&look, &shop(), (80, 24)), "restart b"));
    look.diagnosed(Err("no answer".to_owned()));
    assert!(holds(&screen(&look, &shop(), (80, 24)), "not known: no answer"));
}
