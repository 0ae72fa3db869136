//! Parses points in time in the past.

use std::time::Duration;

use jiff::{Timestamp, ZonedDateTime, civil};

use crate::parse::durations::parse_seconds;

/// One day.
const DAY: Duration = Duration::from_hours(24);

/// Parses a past time: a duration ago, a time of day, or a date and time, in the local time zone.
///
/// # Errors
/// The input is invalid. The message lists the accepted formats.
pub(crate) fn parse_moment(text: &str) -> Result<Timestamp, String> {
    let now = ZonedDateTime::now();
    parse_past(text, &now).ok_or_else(|| {
        "write how long ago, a time, or a date and time, for example 10m, 14:30 or '2026-01-31 14:30'"
            .to_owned()
    })
}

fn parse_past(text: &str, now: &ZonedDateTime) -> Option<Timestamp> {
    let text = text.trim();
    // Try a duration only without a colon, since `14:30` is a time of day.
    if !text.contains(':')
        && let Ok(ago) = parse_seconds(text)
    {
        return now.timestamp().checked_sub(ago).ok();
    }
    if let Ok(moment) = text.parse::<Timestamp>() {
        return Some(moment);
    }
    // A time of day with a UTC offset, as shown in lists and logs. Start from tomorrow and step back, since
    // the date at that offset may be ahead of the local date.
    if let Ok(mut last) = format!("{}T{text}", now.date().tomorrow().ok()?).parse::<Timestamp>() {
        while last > now.timestamp() {
            last = last.checked_sub(DAY).ok()?;
        }
        return Some(last);
    }
    let local = |time: civil::DateTime| time.to_zoned_datetime(now.time_zone().clone()).ok();
    // Try a date and time before a bare time, since the parser for times also accepts a date and time.
    if let Ok(time) = text.parse() {
        return local(time).map(|time| time.timestamp());
    }
    let today = local(now.date().to_datetime(text.parse::<civil::Time>().ok()?))?;
    // A time that is still to come today means yesterday.
    let last = if today > *now { today.yesterday().ok()? } else { today };
    Some(last.timestamp())
}

#[cfg(test)]
mod tests {
    use qmesh_test_support::seeded;

    use super::*;

    #[test]
    fn common_time_spellings_are_accepted() {
        let now: ZonedDateTime = "2026-03-02T14:30:00+01:00[+01:00]".parse().unwrap();
        for (text, moment) in [
            ("10m", "2026-03-02T13:20:00Z"),
            ("14:00", "2026-03-02T13:00:00Z"),
            ("23:50:10", "2026-03-01T22:50:10Z"),
            ("12:00:00Z", "2026-03-02T12:00:00Z"),
            ("14:45:00+01", "2026-03-01T13:45:00Z"),
            ("2026-03-01 10:00:00.250+01", "2026-03-01T09:00:00.25Z"),
            ("2026-03-01", "2026-02-28T23:00:00Z"),
            ("2026-03-01 10:00:00.250", "2026-03-01T09:00:00.25Z"),
            ("2026-03-01T10:00:00Z", "2026-03-01T10:00:00Z"),
        ] {
            assert_eq!(parse_past(text, &now).unwrap().to_string(), moment, "{text}");
        }
        assert!(parse_past("yesterday", &now).is_none());
        let west: ZonedDateTime = "2026-03-02T20:00:00-08:00[-08:00]".parse().unwrap();
        assert_eq!(parse_past("03:50:00Z", &west).unwrap().to_string(), "2026-03-03T03:50:00Z");
        assert_eq!(parse_past("04:10:00Z", &west).unwrap().to_string(), "2026-03-02T04:10:00Z");
    }

    #[test]
    fn any_string_parses_as_a_time_or_is_rejected() {
        seeded::run(&"[0-9 ,.a-zA-Z:-]{0,12}", |text| drop(parse_moment(&text)));
    }
}
