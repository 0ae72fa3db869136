//! Draws the findings of `qmesh doctor` in `qmesh top`: the first few in a banner above the tables, and all
//! on a separate page.

use qmesh::diagnostics::{Finding, Severity};
use qmesh_terminal::text;
use ratatui::{
    Frame,
    layout::Rect,
    style::Stylize as _,
    text::{Line, Span},
    widgets::{Block, BorderType, Paragraph, Wrap},
};

use crate::top::view_state::{Detail, ViewState};

/// Maximum number of findings in the banner above the tables.
const BANNER_MAX: usize = 3;

/// Returns the banner lines, which are empty if there are no findings.
pub(super) fn banner(view: &ViewState) -> Vec<Line<'_>> {
    let found = view.findings.as_deref().unwrap_or_default();
    if found.is_empty() || view.detail == Some(Detail::Findings) {
        return Vec::new();
    }
    let all = format!(" {} with advice", text::count(found.len(), "finding"));
    let key = Line::from(vec![Span::from(" d").bold().cyan(), Span::from(all).dim()]);
    found.iter().take(BANNER_MAX).map(headline).chain([key]).collect()
}

/// Draws all findings with their advice.
pub(super) fn draw(frame: &mut Frame<'_>, area: Rect, view: &ViewState) {
    let advice = |finding: &Finding| Line::from(format!(" {}", finding.advice)).dim();
    let lines = match view.findings.as_deref() {
        Err(why) => vec![Line::from(format!(" not known: {why}")).yellow()],
        Ok([]) => vec![Line::from(" nothing is wrong").green()],
        Ok(found) => found.iter().flat_map(|one| [headline(one), advice(one), Line::default()]).collect(),
    };
    let title = format!(" findings ({}) ", view.findings.as_ref().map_or(0, Vec::len));
    let block = Block::bordered().border_type(BorderType::Rounded).title(title);
    frame.render_widget(Paragraph::new(lines).wrap(Wrap { trim: true }).block(block), area);
}

fn headline(finding: &Finding) -> Line<'_> {
    let word = match finding.severity {
        Severity::Error => Span::from(" error   ").red(),
        _ => Span::from(" warning ").yellow(),
    };
    Line::from(vec![word.bold(), Span::from(finding.what.as_str())])
}
