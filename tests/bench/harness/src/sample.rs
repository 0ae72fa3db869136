//! The results of one driver, the means of a round, and the medians of all rounds.

use serde::{Deserialize, Serialize};

/// The results of one driver.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Sample {
    pub(crate) figures: Figures,
    /// The delivery counts of one-way messages.
    pub(crate) delivery: Option<Delivery>,
}

/// The figures of one system in one scenario. Not every scenario has every figure: one-way messages have no
/// latency, for example.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Figures {
    pub(crate) ops_per_s: Option<f64>,
    pub(crate) p50_us: Option<f64>,
    pub(crate) p99_us: Option<f64>,
    pub(crate) p999_us: Option<f64>,
    pub(crate) mb_per_s: Option<f64>,
    pub(crate) cpu_us_per_op: Option<f64>,
    pub(crate) rss_mb: Option<f64>,
    /// The throughput of the bulk stream that runs alongside the calls.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) bulk_mb_per_s: Option<f64>,
    /// The memory of the server for each idle session, channel or service.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) idle_kb: Option<f64>,
    /// The peak growth of the sender's resident memory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) sender_growth_mb: Option<f64>,
    /// The peak growth of the receiver's resident memory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) receiver_growth_mb: Option<f64>,
    /// The rate at which calls were due.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) offered_per_s: Option<f64>,
    /// The fraction of the calls due within a measurement that also started within it. Samples are combined
    /// by their minimum, so that no miss is hidden.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) achieved_min: Option<f64>,
    /// The time from when a call was due until it started. It is part of the latency.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) start_delay_p50_us: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) start_delay_p99_us: Option<f64>,
}

/// Counts how many one-way messages arrived, and whether they were in order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Delivery {
    pub(crate) sent: u64,
    pub(crate) received: u64,
    pub(crate) order_breaks: u64,
}

// === impl Sample ===

impl Sample {
    /// The mean of each figure, and the sum of the deliveries. `None` without samples.
    pub(crate) fn mean(samples: &[Self]) -> Option<Self> {
        let mean = |values: Vec<f64>| {
            let count = values.len() as f64;
            values.into_iter().reduce(|sum, value| sum + value).map(|sum| sum / count)
        };
        let figures = Figures::combine(samples, mean);
        (!samples.is_empty()).then(|| Self { figures, delivery: Delivery::sum(samples) })
    }
}

// === impl Figures ===

impl Figures {
    /// The median of each figure, taken separately.
    pub(crate) fn median(samples: &[Sample]) -> Self {
        Self::combine(samples, median)
    }

    fn combine(samples: &[Sample], combine: fn(Vec<f64>) -> Option<f64>) -> Self {
        let of = |figure: fn(&Self) -> Option<f64>| {
            combine(samples.iter().filter_map(|sample| figure(&sample.figures)).collect())
        };
        Self {
            ops_per_s: of(|figures| figures.ops_per_s),
            p50_us: of(|figures| figures.p50_us),
            p99_us: of(|figures| figures.p99_us),
            p999_us: of(|figures| figures.p999_us),
            mb_per_s: of(|figures| figures.mb_per_s),
            cpu_us_per_op: of(|figures| figures.cpu_us_per_op),
            rss_mb: of(|figures| figures.rss_mb),
            bulk_mb_per_s: of(|figures| figures.bulk_mb_per_s),
            idle_kb: of(|figures| figures.idle_kb),
            sender_growth_mb: of(|figures| figures.sender_growth_mb),
            receiver_growth_mb: of(|figures| figures.receiver_growth_mb),
            offered_per_s: of(|figures| figures.offered_per_s),
            achieved_min: samples.iter().filter_map(|sample| sample.figures.achieved_min).reduce(f64::min),
            start_delay_p50_us: of(|figures| figures.start_delay_p50_us),
            start_delay_p99_us: of(|figures| figures.start_delay_p99_us),
        }
    }
}

// === impl Delivery ===

impl Delivery {
    /// The sum over all samples. `None` if they have no one-way messages.
    pub(crate) fn sum(samples: &[Sample]) -> Option<Self> {
        samples.iter().filter_map(|sample| sample.delivery).reduce(|a, b| Self {
            sent: a.sent + b.sent,
            received: a.received + b.received,
            order_breaks: a.order_breaks + b.order_breaks,
        })
    }

    /// The number of messages that did not arrive.
    pub(crate) const fn lost(&self) -> u64 {
        self.sent.saturating_sub(self.received)
    }
}

/// Returns the median, or `None` if there are no values.
#[must_use]
pub fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    let upper = values.get(values.len() / 2)?;
    let lower = values.get((values.len() - 1) / 2)?;
    Some(f64::midpoint(*lower, *upper))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(ops_per_s: f64, p50_us: Option<f64>) -> Sample {
        Sample {
            figures: Figures { ops_per_s: Some(ops_per_s), p50_us, ..Figures::default() },
            delivery: None,
        }
    }

    #[test]
    fn the_median_handles_odd_even_and_empty_inputs() {
        assert_eq!(median(vec![3.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median(vec![4.0, 1.0, 2.0, 3.0]), Some(2.5));
        assert_eq!(median(vec![]), None);
    }

    #[test]
    fn each_figure_has_its_own_median() {
        let samples = [sample(1.0, Some(30.0)), sample(2.0, Some(10.0)), sample(3.0, Some(20.0))];
        let figures = Figures::median(&samples);
        assert_eq!((figures.ops_per_s, figures.p50_us, figures.p99_us), (Some(2.0), Some(20.0), None));
    }

    #[test]
    fn a_round_is_the_mean_of_its_one_second_samples() {
        let seconds = [sample(1.0, None), sample(2.0, None), sample(6.0, None)];
        assert_eq!(Sample::mean(&seconds), Some(sample(3.0, None)));
        assert_eq!(Sample::mean(&[]), None);
    }

    #[test]
    fn deliveries_add_up() {
        let delivery = Delivery { sent: 5, received: 4, order_breaks: 1 };
        let flow = Sample { delivery: Some(delivery), ..sample(1.0, None) };
        let sum = Delivery { sent: 10, received: 8, order_breaks: 2 };
        assert_eq!(Delivery::sum(&[flow.clone(), flow]), Some(sum));
        assert_eq!(Delivery::sum(&[sample(1.0, None)]), None);
    }
}
