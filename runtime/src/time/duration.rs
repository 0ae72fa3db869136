//! Converts durations to integers for the wire, and to human-readable strings. Values that do not fit
//! saturate.

use std::{fmt, time::Duration};

/// Displays a duration in rounded, human-readable form. Below a minute it shows three digits and one unit
/// (`1.25ms`), and otherwise two units (`1m 1s`).
///
/// ```
/// # use std::time::Duration;
/// # use qmesh::HumanDuration;
/// assert_eq!(HumanDuration(Duration::from_millis(1950)).to_string(), "1.95s");
/// assert_eq!(HumanDuration(Duration::from_secs(61)).to_string(), "1m 1s");
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HumanDuration(pub Duration);

/// Units in microseconds.
const SECOND: u64 = 1_000_000;
const MINUTE: u64 = 60 * SECOND;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

#[inline]
pub(crate) fn millis(time: Duration) -> u64 {
    time.as_secs().saturating_mul(1000).saturating_add(time.subsec_millis().into())
}

pub(crate) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Rounds microseconds to the displayed precision.
fn rounded(us: u64) -> u64 {
    let step = match us {
        0..1000 => return us,
        1000..MINUTE => 10_u64.pow(us.ilog10() - 2),
        MINUTE..HOUR => SECOND,
        HOUR..DAY => MINUTE,
        _ => HOUR,
    };
    (us / step + u64::from(us % step >= step / 2)).saturating_mul(step)
}

/// Formats an amount with at most three digits and no trailing zeros, followed by its unit.
fn with_unit(amount: u64, unit: u64, name: &str) -> String {
    let whole = amount / unit;
    let (decimals, scale) = match whole {
        0..10 => (2, 100),
        10..100 => (1, 10),
        _ => (0, 1),
    };
    let rest = amount % unit * scale / unit;
    if rest == 0 {
        return format!("{whole}{name}");
    }
    let rest = format!("{rest:0decimals$}");
    format!("{whole}.{}{name}", rest.trim_end_matches('0'))
}

// === impl HumanDuration ===

impl fmt::Display for HumanDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let us = rounded(micros(self.0));
        f.pad(&match us {
            0 => "0s".to_owned(),
            1..1000 => format!("{us}µs"),
            1000..SECOND => with_unit(us, 1000, "ms"),
            SECOND..MINUTE => with_unit(us, SECOND, "s"),
            MINUTE..HOUR => format!("{}m {}s", us / MINUTE, us % MINUTE / SECOND),
            HOUR..DAY => format!("{}h {}m", us / HOUR, us % HOUR / MINUTE),
            _ => format!("{}d {}h", us / DAY, us % DAY / HOUR),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_keeps_its_significant_digits() {
        for (us, text) in [
            (0, "0s"),
            (999, "999µs"),
            (1000, "1ms"),
            (1250, "1.25ms"),
            (12_550, "12.6ms"),
            (999_499, "999ms"),
            (999_500, "1s"),
            (1_000_000, "1s"),
            (1_050_000, "1.05s"),
            (1_950_000, "1.95s"),
            (12_345_678, "12.3s"),
            (59_949_999, "59.9s"),
            (59_950_000, "1m 0s"),
            (61_000_000, "1m 1s"),
            (119_600_000, "2m 0s"),
            (3_599_600_000, "1h 0m"),
            (3_660_000_000, "1h 1m"),
            (90_000_000_000, "1d 1h"),
        ] {
            assert_eq!(HumanDuration(Duration::from_micros(us)).to_string(), text);
        }
        assert_eq!(format!("{:>6}", HumanDuration(Duration::from_secs(1))), "    1s");
        assert_eq!(HumanDuration(Duration::MAX).to_string(), "213503982d 8h");
    }
}
