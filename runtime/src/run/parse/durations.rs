//! Parses durations.

use std::time::Duration;

use jiff::{Span, SpanRelativeTo};

/// Longer durations are clamped to this value, which is effectively infinite.
const LONGEST: Duration = Duration::from_hours(100 * 365 * 24);

/// Parses a duration. A bare number means seconds.
///
/// # Errors
/// Returns a message that shows the expected syntax.
pub fn parse_seconds(text: &str) -> Result<Duration, String> {
    parse(text, 1.0)
}

/// Like [`parse_seconds`], but rejects 0.
///
/// # Errors
/// Returns a message that shows the expected syntax.
pub fn parse_nonzero_seconds(text: &str) -> Result<Duration, String> {
    let time = parse_seconds(text)?;
    if time.is_zero() {
        return Err("0 is too short: write how long it may take, for example 30s or 1h".to_owned());
    }
    Ok(time)
}

/// Parses a duration. A bare number means milliseconds.
///
/// # Errors
/// Returns a message that shows the expected syntax.
pub fn parse_milliseconds(text: &str) -> Result<Duration, String> {
    parse(text, 1000.0)
}

fn parse(text: &str, units_per_sec: f64) -> Result<Duration, String> {
    let syntax_error = || "write a number and a unit, for example 5s, 500ms, 1m30s or 2h".to_owned();
    let text = replace_commas(text.trim())?;
    let time = match text.parse::<f64>() {
        Ok(number) if !number.is_finite() => return Err(syntax_error()),
        Ok(number) if number < 0.0 => None,
        Ok(number) => Some(Duration::try_from_secs_f64(number / units_per_sec).unwrap_or(LONGEST)),
        Err(_) => {
            let span: Result<Span, _> = text.parse().or_else(|_| text.to_lowercase().parse());
            let span = span.and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()));
            Duration::try_from(span.map_err(|_other| syntax_error())?).ok()
        }
    };
    time.map(|time| time.min(LONGEST)).ok_or_else(|| "a time cannot be negative".to_owned())
}

/// Replaces decimal commas by decimal points.
fn replace_commas(text: &str) -> Result<String, String> {
    let is_digit = |c: char| c.is_ascii_digit();
    let mut replaced = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once(',') {
        let decimals = after.chars().take_while(|c| is_digit(*c)).count();
        let integer_part = before.rsplit(|c| !is_digit(c)).next().unwrap_or_default();
        if decimals == 3 && !integer_part.trim_start_matches('0').is_empty() {
            return Err("a comma before three digits is ambiguous: write 1000ms or 1.5s".to_owned());
        }
        replaced.extend([before, if decimals == 0 { "," } else { "." }]);
        rest = after;
    }
    Ok(replaced + rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_duration_spellings_are_accepted() {
        for (text, ms) in [
            ("5", 5000),
            ("0.5", 500),
            ("0,5", 500),
            ("5s", 5000),
            ("5S", 5000),
            (" 500 ms ", 500),
            ("500MS", 500),
            ("0,5s", 500),
            ("0,250s", 250),
            ("1m30s", 90_000),
            ("1m 30s", 90_000),
            ("PT2S", 2000),
            ("2 hours, 1 min", 7_260_000),
            ("1d", 86_400_000),
            ("1w", 604_800_000),
        ] {
            assert_eq!(parse_seconds(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        assert_eq!(parse_milliseconds("250"), Ok(Duration::from_millis(250)));
        assert_eq!(parse_milliseconds("1.5s"), Ok(Duration::from_millis(1500)));
        assert_eq!(parse_seconds("1e300"), Ok(LONGEST));
        for wrong in ["", "-5", "-5s", "soon", "NaN", "inf", "1,000ms", "1,000,000", "5 apples", "1 month"] {
            assert!(parse_seconds(wrong).is_err(), "{wrong}");
        }
        assert!(parse_nonzero_seconds("0").is_err() && parse_nonzero_seconds("0ms").is_err());
    }

    #[test]
    fn any_string_parses_or_is_rejected_and_durations_round_trip() {
        qmesh_test_support::seeded::run(&"[0-9 ,.a-zA-Z:-]{0,12}", |text| {
            let _refused = (parse_seconds(&text), parse_milliseconds(&text));
        });
        qmesh_test_support::seeded::run(&(0_u64..10_000_000), |ms| {
            assert_eq!(parse_seconds(&format!("{ms}ms")), Ok(Duration::from_millis(ms)));
            assert_eq!(parse_milliseconds(&ms.to_string()).map(|time| time.as_millis()), Ok(ms.into()));
        });
    }
}
