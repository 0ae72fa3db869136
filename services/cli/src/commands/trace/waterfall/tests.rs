//! Tests of the waterfall in a terminal.

use serde_json::{Value, json};

use super::*;

fn span(id: usize, (kind, name): (&str, &str), more: &Value) -> SpanInfo {
    let mut span = json!({
        "trace": "0", "span": id.to_string(), "parent": id.checked_sub(1).map(|parent| parent.to_string()),
        "node": "warehouse", "name": name, "kind": kind, "unix_us": id, "duration_us": 1000 - 2 * id, "status": "ok",
    });
    span.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    serde_json::from_value(span).unwrap()
}

fn nested_calls(count: usize) -> Vec<SpanInfo> {
    let (name, none) = ("shop.Inventory/reserve", json!({}));
    let attempt = json!({ "attributes": { "qmesh.attempt": 1, "qmesh.peer": "warehouse" } });
    let call = |at| {
        [
            span(at * 4, ("client", name), &none),
            span(at * 4 + 1, ("client", name), &attempt),
            span(at * 4 + 2, ("server", name), &none),
            span(at * 4 + 3, ("internal", "handler"), &none),
        ]
    };
    (0..count).flat_map(call).collect()
}

/// Renders a trace without colours, and checks that it fits.
fn drawn(spans: &[SpanInfo], detail: Detail, width: usize) -> Vec<String> {
    let waterfall = Waterfall::new(spans);
    let mut lines = lines(&waterfall, &Outline::new(&waterfall), detail);
    for line in &mut lines {
        line.shade = Shade::Plain;
        line.below.iter_mut().for_each(|(_, shade)| *shade = Shade::Plain);
    }
    let rows = render(&lines, width);
    assert!(rows.iter().all(|row| length(row) <= width), "{rows:#?}");
    rows
}

#[test]
fn a_call_is_one_line_until_it_is_unfolded() {
    assert_eq!(drawn(&nested_calls(1), Detail::Calls, 80).len(), 1);
    let rows = drawn(&nested_calls(1), Detail::Spans, 80);
    let labels =
        ["shop.Inventory/reserve ", "└─ attempt 1 at warehouse ", "   └─ served ", "      └─ handler "];
    assert!(rows.iter().zip(labels).all(|(row, label)| row.starts_with(label)), "{rows:#?}");
}

#[test]
fn twenty_nested_calls_keep_their_names_and_levels_in_80_columns() {
    let rows = drawn(&nested_calls(20), Detail::Calls, 80);
    let indent = |row: &String| length(row.split_once("shop.Inventory/reserve ").unwrap().0);
    assert!(rows.iter().map(indent).eq(0..20), "{rows:#?}");
    assert!(rows.iter().all(|row| row.contains(" warehouse ") && row.contains('█')), "{rows:#?}");
}

#[test]
fn no_depth_and_no_width_cuts_a_name() {
    for width in [50, 60, 80, 200] {
        for detail in [Detail::Calls, Detail::Spans] {
            let rows = drawn(&nested_calls(60), detail, width);
            assert_eq!(rows.concat().matches("shop.Inventory/reserve").count(), 60, "{rows:#?}");
        }
    }
}

#[test]
fn a_users_text_is_wrapped_and_cannot_control_the_terminal() {
    let fields = json!({ "level": "ERROR", "long": "x".repeat(300), "stack": "first\n\tsecond" });
    let failed = json!({ "status": "service_error", "detail": "\u{1b}[31mred\r" });
    let spans = [
        span(0, ("server", "a.B/c"), &failed),
        span(1, ("event", "\u{1b}[2Jgone"), &json!({ "attributes": fields })),
    ];
    let rows = drawn(&spans, Detail::Calls, 80);
    assert!(!rows.concat().contains(char::is_control), "{rows:#?}");
    assert_eq!(rows.concat().matches('x').count(), 300);
    assert!(rows.ends_with(&["     first".to_owned(), "         second".to_owned()]), "{rows:#?}");
}

#[test]
fn a_bar_is_positioned_by_its_time() {
    assert_eq!(bar(0, 100, 100, 10), "██████████");
    assert_eq!(bar(50, 25, 100, 10), "     ██");
    assert_eq!(bar(100, 0, 100, 10), "         ▏");
    assert_eq!(bar(0, 0, 0, 4), "▏");
    assert_eq!(bar(0, u64::MAX, u64::MAX, 4), "████");
}
