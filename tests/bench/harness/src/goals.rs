//! The performance goals for qmesh. Most of them compare two cells of the same run. A cell holds the figures
//! of one system in one scenario.

use crate::{compare::Cell, sample::Figures, scenarios};

/// The system to which most goals apply.
const SUBJECT: &str = "qmesh";
/// The same system over a Unix socket.
const UNIX: &str = "qmesh-unix";
/// qmesh called by gRPC clients through the gateway: with a Rust contract, and with a `.proto` contract.
const GATEWAYS: [&str; 2] = ["qmesh-gateway", "qmesh-gateway-proto"];
/// qmesh called by GraphQL clients through the gateway.
const GRAPHQL: &str = "qmesh-graphql";
/// qtalk's qmux and calls, without a mesh.
const QTALK: &str = "qtalk";
/// The baseline: the system that shows the best achievable rate on this network.
const BASELINE: &str = "quinn-pipelined";
/// gRPC, which most programs use today.
const GRPC: &str = "tonic-mtls";

/// For each scenario, two fractions of the rate of [`BASELINE`]: qmesh's minimum, and its target.
const FRACTIONS_OF_BASELINE: [(&str, f64, f64); 8] = [
    ("calls64", 0.72, 0.8),
    ("calls256", 0.62, 0.7),
    ("calls16k", 0.8, 0.9),
    ("oneway", 0.6, 0.8),
    ("items", 0.72, 0.9),
    ("bulk-6400", 0.78, 0.9),
    ("oneway8", 0.6, 0.8),
    ("balanced", 0.8, 0.9),
];
/// For each scenario, the fraction of the rate of [`GRPC`] that the [`GATEWAYS`] must reach.
const GATEWAY_FRACTIONS_OF_GRPC: [(&str, f64); 4] =
    [("latency", 0.8), ("calls64", 0.8), ("calls256", 0.8), ("calls16k", 0.6)];
/// The scenarios in which [`UNIX`] must outperform [`GRPC`]: every scenario that measures a rate between
/// processes, with two exceptions. The packet-size variants are omitted because neither system has that
/// setting, and `flood` because its slow receiver sets the rate.
const UNIX_BEATS_GRPC_IN: [&str; 11] = [
    "latency",
    "calls64",
    "calls256",
    "calls16k",
    "oneway",
    "items",
    "bulk",
    "mixed-alone",
    "mixed",
    "oneway8",
    "balanced",
];

/// One goal.
pub(crate) struct Goal {
    system: &'static str,
    scenario: &'static str,
    figure: Figure,
    bound: Bound,
}

/// A measured quantity in a cell.
#[derive(Clone, Copy)]
enum Figure {
    Rate,
    P50,
    P99,
    Cpu,
    IdleKb,
    SenderGrowthMb,
    ReceiverGrowthMb,
    Lost,
    OrderBreaks,
}

/// The limit for the figure.
enum Bound {
    /// At least this many times the reference.
    MinRatio(f64, Reference),
    /// At most this many times the reference.
    MaxRatio(f64, Reference),
    /// At most the reference plus this amount.
    MaxExcess(f64, Reference),
    /// At most this value.
    MaxValue(f64),
    /// At least this value.
    MinValue(f64),
}

/// The figure of another cell that a goal compares against.
struct Reference {
    system: &'static str,
    scenario: &'static str,
    figure: Figure,
}

/// Whether a goal was reached.
pub(crate) struct Verdict {
    pub(crate) scenario: &'static str,
    pub(crate) goal: String,
    /// The ratio, difference or value that the goal limits, and whether it meets the goal. `None` if one of
    /// the cells was not measured.
    pub(crate) reached: Option<(f64, bool)>,
}

/// Compares these cells with all goals.
pub(crate) fn judge(cells: &[Cell]) -> Vec<Verdict> {
    goals().iter().map(|goal| goal.judge(cells)).collect()
}

/// The goals, in the order of the systems and scenarios.
fn goals() -> Vec<Goal> {
    use Bound::{MaxExcess, MaxRatio, MaxValue, MinRatio, MinValue};
    use Figure::{Cpu, IdleKb, Lost, OrderBreaks, P50, P99, Rate, ReceiverGrowthMb, SenderGrowthMb};

    let peer = |system, scenario, figure| Reference { system, scenario, figure };
    let own = |scenario, figure| Reference { system: SUBJECT, scenario, figure };
    let mut goals = vec![
        goal("latency", P50, MaxRatio(1.2, peer(BASELINE, "latency", P50))),
        goal("latency", P50, MaxRatio(1.1, peer(BASELINE, "latency", P50))),
        goal("latency", Cpu, MaxRatio(1.15, peer(BASELINE, "latency", Cpu))),
    ];
    for (scenario, least, target) in FRACTIONS_OF_BASELINE {
        goals.extend(
            [least, target]
                .map(|fraction| goal(scenario, Rate, MinRatio(fraction, peer(BASELINE, scenario, Rate)))),
        );
    }
    for (scenario, above_tonic) in [("calls64", 6.0), ("calls256", 8.0)] {
        goals.extend([
            goal(scenario, Rate, MinRatio(above_tonic, peer(GRPC, scenario, Rate))),
            goal(scenario, Rate, MinRatio(1.5, peer("tarpc", scenario, Rate))),
            goal(scenario, P99, MaxRatio(3.0, own(scenario, P50))),
        ]);
    }
    goals.extend([
        goal("calls16k", Rate, MinRatio(1.8, peer(GRPC, "calls16k", Rate))),
        goal("oneway", Rate, MinRatio(4.0, peer("nats", "oneway", Rate))),
        goal("oneway", Rate, MinRatio(15.0, peer("ractor_cluster", "oneway", Rate))),
        goal("oneway-6400", Rate, MinRatio(0.8, peer(GRPC, "oneway-6400", Rate))),
        goal("items", Rate, MinRatio(1.0, peer(GRPC, "items", Rate))),
        goal("items-6400", Rate, MinRatio(0.9, peer(GRPC, "items-6400", Rate))),
        goal("bulk", Rate, MinRatio(0.8, peer(BASELINE, "bulk", Rate))),
        goal("bulk-6400", Rate, MinRatio(1.0, peer(GRPC, "bulk-6400", Rate))),
        goal("bulk-auto", Rate, MinRatio(0.9, own("bulk-6400", Rate))),
        goal("local", P50, MaxExcess(1.0, peer("ractor", "local", P50))),
        goal("local-oneway", Rate, MinRatio(0.5, peer("ractor", "local-oneway", Rate))),
        goal("mixed", P99, MaxRatio(3.0, own("mixed-alone", P99))),
        goal("oneway8", Rate, MinRatio(0.9, own("oneway", Rate))),
        goal("idle-session", IdleKb, MaxValue(50.0)),
        goal("idle-channel", IdleKb, MaxValue(12.0)),
        goal("idle-service", IdleKb, MaxValue(12.0)),
        goal("flood", SenderGrowthMb, MaxValue(20.0)),
        goal("flood", ReceiverGrowthMb, MaxValue(20.0)),
        goal("flood", Lost, MaxValue(0.0)),
        goal("flood", OrderBreaks, MaxValue(0.0)),
    ]);
    let on_one_host = [
        goal("latency", P50, MaxRatio(1.5, peer("tcp-pipelined", "latency", P50))),
        goal("calls64", Rate, MinRatio(1.3, own("calls64", Rate))),
        goal("calls256", Rate, MinRatio(1.3, own("calls256", Rate))),
        goal("bulk", Rate, MinRatio(0.7, peer("tcp-pipelined", "bulk", Rate))),
    ];
    let ahead =
        UNIX_BEATS_GRPC_IN.map(|scenario| goal(scenario, Rate, MinRatio(1.0, peer(GRPC, scenario, Rate))));
    goals.extend(on_one_host.into_iter().chain(ahead).map(|goal| Goal { system: UNIX, ..goal }));
    for system in GATEWAYS {
        goals.extend(GATEWAY_FRACTIONS_OF_GRPC.map(|(scenario, fraction)| Goal {
            system,
            ..goal(scenario, Rate, MinRatio(fraction, peer(GRPC, scenario, Rate)))
        }));
    }
    goals.push(Goal { system: GRAPHQL, ..goal("calls64", Rate, MinValue(20_000.0)) });
    goals.push(Goal { system: QTALK, ..goal("calls64", Rate, MinValue(50_000.0)) });
    goals
        .sort_by_key(|goal| (goal.system, scenarios::SCENARIOS.iter().position(|it| it.id == goal.scenario)));
    goals
}

const fn goal(scenario: &'static str, figure: Figure, bound: Bound) -> Goal {
    Goal { system: SUBJECT, scenario, figure, bound }
}

// === impl Goal ===

impl Goal {
    fn judge(&self, cells: &[Cell]) -> Verdict {
        let value = self.figure.of(cells, self.system, self.scenario);
        let name = self.figure.name();
        let (goal, reached) = match &self.bound {
            Bound::MinRatio(times, reference) => {
                let ratio = value.zip(reference.of(cells)).map(|(value, reference)| value / reference);
                (
                    format!("{name} at least {times} x {}", reference.name(self)),
                    ratio.map(|it| (it, it >= *times)),
                )
            }
            Bound::MaxRatio(times, reference) => {
                let ratio = value.zip(reference.of(cells)).map(|(value, reference)| value / reference);
                (
                    format!("{name} at most {times} x {}", reference.name(self)),
                    ratio.map(|it| (it, it <= *times)),
                )
            }
            Bound::MaxExcess(more, reference) => {
                let above = value.zip(reference.of(cells)).map(|(value, reference)| value - reference);
                (
                    format!("{name} at most {more} above {}", reference.name(self)),
                    above.map(|it| (it, it <= *more)),
                )
            }
            Bound::MaxValue(most) => {
                (format!("{name} at most {most}"), value.map(|value| (value, value <= *most)))
            }
            Bound::MinValue(least) => {
                (format!("{name} at least {least}"), value.map(|value| (value, value >= *least)))
            }
        };
        let goal = if self.system == SUBJECT { goal } else { format!("{}: {goal}", self.system) };
        Verdict { scenario: self.scenario, goal, reached }
    }
}

// === impl Reference ===

impl Reference {
    fn of(&self, cells: &[Cell]) -> Option<f64> {
        self.figure.of(cells, self.system, self.scenario)
    }

    /// Returns the reference's name for the description of `goal`, omitting the system or scenario that both
    /// share.
    fn name(&self, goal: &Goal) -> String {
        match (self.system == goal.system, self.scenario == goal.scenario) {
            (true, true) => format!("its {}", self.figure.name()),
            (true, false) => format!("its {} in {}", self.figure.name(), self.scenario),
            (false, _) => self.system.to_owned(),
        }
    }
}

// === impl Figure ===

impl Figure {
    const fn name(self) -> &'static str {
        match self {
            Self::Rate => "ops/s",
            Self::P50 => "p50",
            Self::P99 => "p99",
            Self::Cpu => "CPU/op",
            Self::IdleKb => "idle KB",
            Self::SenderGrowthMb => "sender's growth in MB",
            Self::ReceiverGrowthMb => "receiver's growth in MB",
            Self::Lost => "lost messages",
            Self::OrderBreaks => "order breaks",
        }
    }

    fn of(self, cells: &[Cell], system: &str, scenario: &str) -> Option<f64> {
        let cell = cells.iter().find(|cell| cell.system == system && cell.scenario == scenario)?;
        let Figures { ops_per_s, p50_us, p99_us, cpu_us_per_op, idle_kb, .. } = cell.figures;
        match self {
            Self::Rate => ops_per_s,
            Self::P50 => p50_us,
            Self::P99 => p99_us,
            Self::Cpu => cpu_us_per_op,
            Self::IdleKb => idle_kb,
            Self::SenderGrowthMb => cell.figures.sender_growth_mb,
            Self::ReceiverGrowthMb => cell.figures.receiver_growth_mb,
            Self::Lost => cell.delivery.map(|delivery| delivery.lost() as f64),
            Self::OrderBreaks => cell.delivery.map(|delivery| delivery.order_breaks as f64),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::Delivery;

    fn cell(system: &'static str, scenario: &'static str, figures: Figures) -> Cell {
        Cell { system, scenario, figures, delivery: None }
    }

    fn verdicts(cells: &[Cell], scenario: &str) -> Vec<(String, Option<(f64, bool)>)> {
        let verdicts = judge(cells).into_iter().filter(|verdict| verdict.scenario == scenario);
        verdicts.map(|verdict| (verdict.goal, verdict.reached)).collect()
    }

    #[test]
    fn every_goal_is_about_scenarios_that_exist() {
        for goal in goals() {
            scenarios::find(goal.scenario).unwrap();
        }
    }

    #[test]
    fn a_ratio_goal_is_reached_missed_or_unmeasured() {
        let rate = |ops_per_s| Figures { ops_per_s: Some(ops_per_s), ..Figures::default() };
        let cells = [
            cell(SUBJECT, "oneway", rate(40.0)),
            cell(BASELINE, "oneway", rate(80.0)),
            cell("nats", "oneway", rate(10.0)),
        ];
        let one_way = verdicts(&cells, "oneway");
        assert_eq!(one_way[0], (format!("ops/s at least 0.6 x {BASELINE}"), Some((0.5, false))));
        assert_eq!(one_way[1], (format!("ops/s at least 0.8 x {BASELINE}"), Some((0.5, false))));
        assert_eq!(one_way[2].1, Some((4.0, true)));
        assert_eq!(one_way[3].1, None);
    }

    #[test]
    fn p99_is_compared_with_p50_of_the_same_cell() {
        let figures = Figures { p50_us: Some(10.0), p99_us: Some(31.0), ..Figures::default() };
        let tail = verdicts(&[cell(SUBJECT, "calls64", figures)], "calls64").remove(4);
        assert_eq!(tail, ("p99 at most 3 x its p50".to_owned(), Some((3.1, false))));
    }

    #[test]
    fn a_rate_is_compared_with_a_fixed_minimum() {
        for (rate, is_enough) in [(19_999.0, false), (20_000.0, true)] {
            let figures = Figures { ops_per_s: Some(rate), ..Figures::default() };
            let goal = (format!("{GRAPHQL}: ops/s at least 20000"), Some((rate, is_enough)));
            assert!(verdicts(&[cell(GRAPHQL, "calls64", figures)], "calls64").contains(&goal));
        }
    }

    #[test]
    fn one_lost_message_fails_the_flood_goal() {
        let delivery = Some(Delivery { sent: 10, received: 9, order_breaks: 0 });
        let flood = verdicts(&[Cell { delivery, ..cell(SUBJECT, "flood", Figures::default()) }], "flood");
        assert_eq!(flood[2].1, Some((1.0, false)));
        assert_eq!(flood[3].1, Some((0.0, true)));
    }
}
