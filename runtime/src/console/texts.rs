//! Formats durations, rates and percentages, so that pages show the same strings as the CLI.

use std::{collections::BTreeMap, time::Duration};

use serde::Serialize;
use serde_json::Value;

use crate::{
    report::rates::{HumanRate, HumanShare, failures},
    time::duration::HumanDuration,
};

/// The key under which spans hold user-defined data. Its fields get no formatted strings, because their names
/// imply no unit.
const USER_DATA_KEY: &str = "attributes";

/// A field with the human-readable form of another field.
struct TextField {
    name: String,
    text: Value,
}

/// Serializes a response, adding a formatted string next to each duration, rate and fraction: `p99_text` next
/// to `p99_us`.
///
/// # Errors
/// The response cannot be serialized as JSON.
pub(super) fn with_texts(answer: &impl Serialize) -> serde_json::Result<Value> {
    let mut json = serde_json::to_value(answer)?;
    add_texts(&mut json);
    Ok(json)
}

fn add_texts(json: &mut Value) {
    match json {
        Value::Array(items) => items.iter_mut().for_each(add_texts),
        Value::Object(fields) => {
            let texts: Vec<_> = fields.iter().filter_map(|(name, value)| text(name, value)).collect();
            fields
                .iter_mut()
                .filter(|(name, _)| *name != USER_DATA_KEY)
                .for_each(|(_, value)| add_texts(value));
            fields.extend(texts.into_iter().map(|field| (field.name, field.text)));
        }
        _ => {}
    }
}

/// Returns the formatted field to add next to a field, or `None` if the field's name implies no unit.
fn text(name: &str, value: &Value) -> Option<TextField> {
    let duration = |unit: fn(u64) -> Duration| Some(HumanDuration(unit(value.as_u64()?)).to_string());
    let (stem, text) = match (name, name.rsplit_once('_')) {
        // A timestamp, not a duration.
        (_, Some((stem, _))) if stem.ends_with("unix") => return None,
        (_, Some((stem, "us"))) => (stem, duration(Duration::from_micros)?),
        (_, Some((stem, "ms"))) => (stem, duration(Duration::from_millis)?),
        // `serves` and `makes` are the rates of a node's incoming and outgoing calls.
        ("rate" | "serves" | "makes", _) => (name, HumanRate(value.as_f64()?).to_string()),
        ("errors", _) => (name, HumanShare(value.as_f64()?).to_string()),
        ("failed", _) => (name, failures(&rates(value)?)),
        _ => return None,
    };
    Some(TextField { name: format!("{stem}_text"), text: text.into() })
}

fn rates(value: &Value) -> Option<BTreeMap<String, f64>> {
    value.as_object()?.iter().map(|(name, rate)| Some((name.clone(), rate.as_f64()?))).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn numbers_with_a_unit_get_their_text() {
        let answer = json!({
            "rate": 12.0, "errors": 0.025, "failed": {"timed_out": 0.2, "refused": 0.1}, "p50_us": null, "p99_us": 1250,
            "sessions": [{"up_ms": 61_000, "channels": 2}], "unix_ms": 5, "attributes": {"own_ms": 5}, "running": "a",
        });
        let texts = json!({
            "rate_text": "12", "errors_text": "2.5%", "failed_text": "timed out 0.2/s, refused 0.1/s", "p99_text": "1.25ms",
            "sessions": [{"up_ms": 61_000, "up_text": "1m 1s", "channels": 2}],
        });
        let mut expected = answer.clone();
        expected.as_object_mut().unwrap().extend(texts.as_object().unwrap().clone());
        assert_eq!(with_texts(&answer).unwrap(), expected);
    }
}
