//! Formats human-readable times in the time zone of `TZ` or of the system. Each time ends with its offset
//! from UTC, as in `19:33:53-05`, or with a `Z` for UTC itself.

use jiff::{Timestamp, tz::TimeZone};

/// The format for events, which may be days old.
const DATE_AND_TIME: &str = "%Y-%m-%d %H:%M:%S%.3f";
/// The format for calls that are shown as they are made.
const TIME_OF_DAY: &str = "%H:%M:%S%.3f";
/// The formats for lists and logs, which need no milliseconds.
const SECOND_OF_DAY: &str = "%H:%M:%S";
const SECOND_OF_ANOTHER_DAY: &str = "%Y-%m-%d %H:%M:%S";

/// Formats a Unix time in milliseconds as date and time.
pub fn date_and_time(unix_ms: u64) -> String {
    format_local(unix_ms, DATE_AND_TIME)
}

/// Formats a Unix time in milliseconds as a time of day, to the millisecond.
pub fn time_of_day(unix_ms: u64) -> String {
    format_local(unix_ms, TIME_OF_DAY)
}

/// Formats a Unix time in milliseconds to the second. Includes the date unless it is today.
pub fn second(unix_ms: u64) -> String {
    let zone = TimeZone::system();
    let is_today = timestamp(unix_ms).to_zoned_datetime(zone.clone()).date()
        == Timestamp::now().to_zoned_datetime(zone).date();
    format_local(unix_ms, if is_today { SECOND_OF_DAY } else { SECOND_OF_ANOTHER_DAY })
}

/// Formats the current time of day, to the second.
pub fn now() -> String {
    format(Timestamp::now(), TimeZone::system(), SECOND_OF_DAY)
}

fn format_local(unix_ms: u64, pattern: &str) -> String {
    format(timestamp(unix_ms), TimeZone::system(), pattern)
}

/// Converts a Unix time. A time that is out of range becomes the Unix epoch, since other nodes may send any
/// number.
fn timestamp(unix_ms: u64) -> Timestamp {
    let at = i64::try_from(unix_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    at.unwrap_or_default()
}

fn format(at: Timestamp, zone: TimeZone, pattern: &str) -> String {
    let at = at.to_zoned_datetime(zone);
    let offset = if at.offset().is_zero() { "Z".to_owned() } else { at.strftime("%:::z").to_string() };
    format!("{}{offset}", at.strftime(pattern))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_local_and_shows_its_offset() {
        let at = Timestamp::from_millisecond(1_764_137_525_250).unwrap();
        for (zone, text) in [
            ("UTC0", "2025-11-26 06:12:05.250Z"),
            ("EST5EDT,M3.2.0,M11.1.0", "2025-11-26 01:12:05.250-05"),
            ("<+0530>-5:30", "2025-11-26 11:42:05.250+05:30"),
        ] {
            let zone = TimeZone::posix(zone).unwrap();
            assert_eq!(format(at, zone.clone(), DATE_AND_TIME), text);
            assert!(text.contains(&format(at, zone, TIME_OF_DAY)), "{text}");
        }
    }

    #[test]
    fn the_date_is_shown_unless_it_is_today() {
        let now = u64::try_from(Timestamp::now().as_millisecond()).unwrap();
        // The second condition tolerates a date change at midnight during the test.
        assert!(!second(now).contains(' ') || self::now().starts_with("00:00"), "{}", second(now));
        assert!(second(now - 48 * 3_600_000).contains(' '));
        assert!(second(u64::MAX).contains("19"));
    }
}
