//! Schedules by cron expression and time zone.

use std::{cmp::Ordering, time::SystemTime};

use croner::{
    CivilDate, CivilDateTime, CivilTime, CronDateTime, CronError, Resolution, Weekday,
    parser::{CronParser, FixedTimeRule},
};
use jiff::{
    SignedDuration, Timestamp, ZonedDateTime,
    civil::DateTime,
    tz::{AmbiguousOffset, TimeZone},
};
use qmesh::durable::Schedule;

/// The times of a cron expression in a time zone, for [`Server::schedule`](qmesh::Server::schedule).
///
/// A job at fixed times of day runs once when daylight saving time repeats an hour, and at the end of the gap
/// when it skips one. A job with `*` or a step in its hours or minutes follows the elapsed time.
///
/// If neither the day of the month nor the weekday is a plain `*` or `?`, a date needs to match only one of them,
/// even with a step such as `*/2`. A `+` before the weekday requires both: `0 3 1-7 * +SUN` is the first Sunday.
/// Sunday is 0 or 7, and Monday is 1, with any number of fields.
///
/// ```
/// let nightly = qmesh_store::Cron::new("0 3 * * *", "Europe/Berlin")?;
/// # Ok::<(), qmesh_store::InvalidCron>(())
/// ```
#[derive(Clone, Debug)]
pub struct Cron {
    expression: croner::Cron,
    zone: TimeZone,
    name: String,
}

/// An invalid cron expression or time zone.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidCron(String);

/// Adapts this version of jiff to croner.
#[derive(Clone)]
struct Time(ZonedDateTime);

impl Cron {
    /// Parses an expression of five fields, six with seconds first, or seven with years last, and the IANA name of
    /// a time zone.
    ///
    /// # Errors
    /// The expression is malformed or matches no future time, or the system's time zone database lacks the zone.
    pub fn new(expression: &str, zone: &str) -> Result<Self, InvalidCron> {
        let invalid =
            |why: &dyn std::fmt::Display| InvalidCron(format!("{expression:?} is not a schedule: {why}"));
        let parser = CronParser::builder().fixed_time_rule(FixedTimeRule::NoWildcard).build();
        let unknown = |_unknown| {
            InvalidCron(format!(
                "the time zone {zone:?} is unknown; use a name such as Europe/Berlin, and install tzdata, or \
                 tzdata-legacy for an old name such as US/Eastern"
            ))
        };
        let cron = Self {
            expression: parser.parse(expression).map_err(|why| invalid(&why))?,
            zone: if zone == "UTC" { TimeZone::UTC } else { TimeZone::get(zone).map_err(unknown)? },
            name: format!("{} {zone}", expression.trim()),
        };
        cron.next_after(SystemTime::now())
            .map(|_| cron)
            .ok_or_else(|| invalid(&"no date matches it from now on"))
    }
}

impl Schedule for Cron {
    fn name(&self) -> String {
        self.name.clone()
    }

    fn next_after(&self, time: SystemTime) -> Option<SystemTime> {
        let second = Timestamp::from_second(Timestamp::try_from(time).ok()?.as_second()).ok()?;
        let next =
            self.expression.find_next_occurrence(&Time(second.to_zoned_datetime(self.zone.clone())), false);
        next.ok()?.0.timestamp().try_into().ok()
    }
}

impl CronDateTime for Time {
    fn to_civil(&self) -> CivilDateTime {
        let time = self.0.datetime();
        let [month, day, hour, minute, second] =
            [time.month(), time.day(), time.hour(), time.minute(), time.second()]
                .map(|it| it.unsigned_abs().into());
        let date = CivilDate::from_parts_unchecked(time.year().into(), month, day);
        CivilDateTime::new(date, CivilTime::from_parts_unchecked(hour, minute, second))
    }

    fn civil_weekday(&self) -> Weekday {
        Weekday::from_days_from_sunday(self.0.weekday().to_sunday_zero_offset().unsigned_abs().into())
    }

    fn resolve_civil(&self, civil: CivilDateTime) -> Result<Resolution<Self>, CronError> {
        let [month, day, hour, minute, second] =
            [civil.month(), civil.day(), civil.hour(), civil.minute(), civil.second()]
                .map(|field| i8::try_from(field).unwrap_or(-1));
        let year = i16::try_from(civil.year()).unwrap_or(i16::MAX);
        let invalid = |_out_of_range| CronError::InvalidDate;
        let local = DateTime::new(year, month, day, hour, minute, second, 0).map_err(invalid)?;
        let local = self.0.time_zone().to_ambiguous_zoned_datetime(local);
        let (offset, earlier) = (local.offset(), Self(local.clone().earlier().map_err(invalid)?));
        Ok(match offset {
            AmbiguousOffset::Unambiguous { .. } => Resolution::Single(earlier),
            AmbiguousOffset::Fold { .. } => {
                Resolution::Ambiguous(earlier, Self(local.later().map_err(invalid)?))
            }
            AmbiguousOffset::Gap { .. } => Resolution::Gap,
        })
    }

    fn checked_add_seconds(&self, seconds: i64) -> Option<Self> {
        self.0.checked_add(SignedDuration::from_secs(seconds)).ok().map(Self)
    }

    fn cmp_instant(&self, other: &Self) -> Ordering {
        self.0.timestamp().cmp(&other.0.timestamp())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The next runs in Berlin, each found from a millisecond after the previous one.
    fn runs(expression: &str, from: &str, count: usize) -> Vec<String> {
        let cron = Cron::new(expression, "Europe/Berlin").unwrap();
        let next = |time: &SystemTime| cron.next_after(*time + std::time::Duration::from_millis(1));
        let from = SystemTime::try_from(from.parse::<Timestamp>().unwrap()).unwrap();
        let times = std::iter::successors(Some(from), next).skip(1).take(count);
        times.map(|time| Timestamp::try_from(time).unwrap().strftime("%d %H:%M").to_string()).collect()
    }

    #[test]
    fn a_fixed_time_runs_once_on_the_days_of_a_clock_change() {
        assert_eq!(runs("30 2 * * *", "2026-03-28T00:00Z", 3), ["28 01:30", "29 01:00", "30 00:30"]);
        assert_eq!(runs("30 2 * * *", "2026-10-24T00:00Z", 3), ["24 00:30", "25 00:30", "26 01:30"]);
        assert_eq!(runs("30 2,14 * * *", "2026-10-25T00:00Z", 2), ["25 00:30", "25 13:30"]);
    }

    #[test]
    fn an_hourly_job_follows_the_elapsed_time() {
        assert_eq!(runs("30 * * * *", "2026-03-29T00:00Z", 3), ["29 00:30", "29 01:30", "29 02:30"]);
        assert_eq!(runs("30 * * * *", "2026-10-25T00:00Z", 3), ["25 00:30", "25 01:30", "25 02:30"]);
    }

    #[test]
    fn either_day_field_matches_unless_a_plus_requires_both() {
        // The first of February is a Sunday.
        let from = "2026-02-01T00:00Z";
        assert_eq!(runs("0 3 */2 * 1", from, 3), ["01 02:00", "02 02:00", "03 02:00"]);
        assert_eq!(runs("0 3 */2 * +1", from, 2), ["09 02:00", "23 02:00"]);
        assert_eq!(runs("0 3 1-7 * +SUN", from, 3), ["01 02:00", "01 02:00", "05 01:00"]);
        assert_eq!(runs("0 0 12 ? * 2", from, 2), ["03 11:00", "10 11:00"]);
    }

    #[test]
    fn mistakes_are_named() {
        for (expression, zone, why) in [
            ("0 3 * *", "UTC", "is not a schedule"),
            ("0 0 30 2 *", "UTC", "no date matches"),
            ("0 0 0 1 1 * 2020", "UTC", "no date matches"),
            ("0 3 * * *", "US/Nowhere", "tzdata-legacy"),
            ("0 3 * * *", "Berlin", "Europe/Berlin"),
        ] {
            let error = Cron::new(expression, zone).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
    }
}
