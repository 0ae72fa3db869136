//! Human-readable formatting of rates and percentages.

use std::{collections::BTreeMap, fmt};

/// Formats calls per second for display.
///
/// ```
/// # use qmesh::diagnostics::rates::HumanRate;
/// let texts = [0.0, 0.04, 4.25, 512.3, 12_500.0, 3_000_000.0].map(|rate| HumanRate(rate).to_string());
/// assert_eq!(texts, ["0", "<0.1", "4.2", "512", "12.5k", "3.0M"]);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
pub struct HumanRate(pub f64);

/// Formats a fraction from 0 to 1 as a percentage.
///
/// ```
/// # use qmesh::diagnostics::rates::HumanShare;
/// let texts = [0.0, 0.0004, 0.025, 0.5].map(|share| HumanShare(share).to_string());
/// assert_eq!(texts, ["0%", "<0.1%", "2.5%", "50%"]);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
pub struct HumanShare(pub f64);

/// Formats failure rates by reason, most frequent first: `unavailable 1.2/s, deadline exceeded 0.3/s`.
#[must_use]
pub fn failures(failed: &BTreeMap<String, f64>) -> String {
    let mut failed: Vec<_> = failed.iter().filter(|(_, rate)| **rate > 0.0).collect();
    failed.sort_by(|one, other| other.1.total_cmp(one.1));
    let text =
        |(status, rate): (&String, &f64)| format!("{} {}/s", status.replace('_', " "), HumanRate(*rate));
    failed.into_iter().map(text).collect::<Vec<_>>().join(", ")
}

// === impl HumanRate ===

impl fmt::Display for HumanRate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&match self.0 {
            0.0 => "0".to_owned(),
            rate if rate < 0.1 => "<0.1".to_owned(),
            rate if rate < 10.0 => format!("{rate:.1}"),
            rate if rate < 10_000.0 => format!("{rate:.0}"),
            rate if rate < 1_000_000.0 => format!("{:.1}k", rate / 1000.0),
            rate => format!("{:.1}M", rate / 1_000_000.0),
        })
    }
}

// === impl HumanShare ===

impl fmt::Display for HumanShare {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&match self.0 * 100.0 {
            0.0 => "0%".to_owned(),
            percent if percent < 0.1 => "<0.1%".to_owned(),
            percent if percent < 10.0 => format!("{percent:.1}%"),
            percent => format!("{percent:.0}%"),
        })
    }
}
