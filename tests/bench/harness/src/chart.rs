//! Draws the rates as a bar chart: a block for each scenario, with a bar for each system relative
//! to the fastest one.

use std::fmt::Write as _;

use crate::{
    compare::Cell,
    report::rate,
    scenarios::{SCENARIOS, Scenario, Shape},
};

/// The system whose bars are highlighted.
const SUBJECT: &str = "qmesh";
const WIDTH: usize = 900;
/// The left end of the bars, and the length of the longest bar.
const BAR_LEFT: usize = 150;
const BAR_WIDTH: f64 = 640.0;
const BAR_HEIGHT: usize = 14;
const LINE_HEIGHT: usize = 18;
const MARGIN: usize = 14;

/// Colours that are readable on white and on black.
const STYLE: &str = "text{font:12px sans-serif;fill:#808080}.title{font-weight:bold}\
    .subject{fill:#d9730d}.peer{fill:#6b8fb3}";

/// Renders the chart as SVG. Omits cells (one system in one scenario) without a rate, and the `flood`
/// scenario, whose rate is set by its slow receiver.
pub(crate) fn draw(cells: &[Cell]) -> String {
    let (mut body, mut y) = (String::new(), MARGIN);
    for scenario in SCENARIOS.iter().filter(|scenario| !matches!(scenario.shape, Shape::Flood(_))) {
        let rates: Vec<_> = cells
            .iter()
            .filter(|cell| cell.scenario == scenario.id)
            .filter_map(|cell| Some((cell.system, cell.figures.ops_per_s?)))
            .collect();
        if !rates.is_empty() {
            y = draw_scenario(&mut body, y, scenario, &rates);
        }
    }
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {y}\" width=\"{WIDTH}\" \
         height=\"{y}\">\n<style>{STYLE}</style>\n{body}</svg>"
    )
}

/// Draws one scenario starting at `y`. Returns the `y` of the next scenario.
fn draw_scenario(body: &mut String, mut y: usize, scenario: &Scenario, rates: &[(&str, f64)]) -> usize {
    let fastest = rates.iter().map(|(_, rate)| *rate).fold(f64::MIN_POSITIVE, f64::max);
    text(body, MARGIN, y, " class=\"title\"", &format!("{}: {}, per second", scenario.id, scenario.title));
    y += LINE_HEIGHT;
    for (system, per_second) in rates {
        let class = if *system == SUBJECT { "subject" } else { "peer" };
        let width = per_second / fastest * BAR_WIDTH;
        text(body, MARGIN, y, "", system);
        let _infallible = writeln!(
            body,
            "<rect class=\"{class}\" x=\"{BAR_LEFT}\" y=\"{y}\" width=\"{width:.1}\" height=\"{BAR_HEIGHT}\"/>"
        );
        text(body, BAR_LEFT, y, &format!(" dx=\"{:.1}\"", width + 6.0), &rate(*per_second));
        y += LINE_HEIGHT;
    }
    y + MARGIN
}

/// Writes a label on the line that starts at `y`.
fn text(body: &mut String, x: usize, y: usize, attributes: &str, content: &str) {
    let baseline = y + BAR_HEIGHT - 3;
    let content = content.replace('&', "&amp;").replace('<', "&lt;");
    let _infallible = writeln!(body, "<text x=\"{x}\" y=\"{baseline}\"{attributes}>{content}</text>");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::Figures;

    #[test]
    fn bars_scale_to_the_fastest_system_and_omit_idle_and_flood() {
        let cell = |system, scenario, ops_per_s| Cell {
            system,
            scenario,
            figures: Figures { ops_per_s, ..Figures::default() },
            delivery: None,
        };
        let cells = [
            cell(SUBJECT, "calls64", Some(50_000.0)),
            cell("peer", "calls64", Some(100_000.0)),
            cell(SUBJECT, "idle-session", None),
            cell(SUBJECT, "flood", Some(100.0)),
        ];
        let svg = draw(&cells);
        assert!(svg.contains("width=\"320.0\"") && svg.contains("width=\"640.0\""), "{svg}");
        assert!(svg.contains(">50.0k<") && !svg.contains("idle"), "{svg}");
        assert_eq!(svg.matches("<rect").count(), 2);
    }
}
