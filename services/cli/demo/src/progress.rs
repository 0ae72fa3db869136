//! Shows the progress of a run on standard error: with bars on a terminal, and with lines
//! elsewhere.

use std::{collections::BTreeMap, io, time::Duration};

use clap::builder::styling::{AnsiColor, Style};
use indicatif::{HumanCount, MultiProgress, ProgressBar, ProgressState, ProgressStyle};
use qmesh_terminal::{
    output::{self, OutputFormat},
    text,
};
use tokio::time::Instant;

/// Minimum terminal width for a label after the bars.
const WIDE_TERMINAL_MIN: u16 = 64;
/// The width of the text after a bar on a narrow terminal, which shows only a count.
const NARROW_TAIL: usize = 14;
/// The width of the text after a bar on a wide terminal, which shows a count and a label.
const WIDE_TAIL: usize = 37;
/// Without bars, how many times the counts are printed during a run.
const PROGRESS_LINES: u64 = 5;

/// The display of a run.
#[derive(Debug)]
pub(crate) struct Progress {
    started_at: Instant,
    total: u64,
    /// The number of answered calls, by worker.
    answered: BTreeMap<String, u64>,
    view: View,
}

#[derive(Debug)]
enum View {
    Bars(Bars),
    Lines(OutputFormat),
}

/// A bar for all calls, and one for each worker.
#[derive(Debug)]
struct Bars {
    /// The container that draws all bars.
    all: MultiProgress,
    calls: ProgressBar,
    workers: BTreeMap<String, ProgressBar>,
    /// The width of the text after each bar, in columns.
    tail: usize,
    colours: bool,
}

/// The colour of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tone {
    Plain,
    Good,
    Bad,
}

impl Progress {
    /// A display for `total` calls.
    pub(crate) fn new(total: usize, bars: MultiProgress, format: OutputFormat) -> Self {
        let total = total as u64;
        let view = if format == OutputFormat::Table && output::is_drawn_on(&io::stderr()) {
            let columns = output::terminal_width().unwrap_or(WIDE_TERMINAL_MIN);
            View::Bars(Bars::new(bars, total, columns, output::has_colours(&io::stderr())))
        } else {
            View::Lines(format)
        };
        Self { started_at: Instant::now(), total, answered: BTreeMap::new(), view }
    }

    /// Prints a line about `who`, usually a worker. `what` names the event in one word, such as `joined`.
    pub(crate) fn event(&self, tone: Tone, who: &str, what: &str, detail: &str) {
        let text = format!("{who:<8} {what:<9}");
        self.line(&format!("{} {detail}", self.paint(tone, &text)));
    }

    /// Counts a call that the worker `by` has answered.
    pub(crate) fn answered(&mut self, by: &str) {
        if !self.answered.contains_key(by) {
            self.event(Tone::Good, by, "answers", "its first call");
        }
        let count = self.answered.entry(by.to_owned()).or_default();
        *count += 1;
        let (count, sum) = (*count, self.answered.values().sum::<u64>());
        match &mut self.view {
            View::Bars(bars) => bars.answered(by, count, sum),
            View::Lines(_) if sum * PROGRESS_LINES / self.total > (sum - 1) * PROGRESS_LINES / self.total => {
                let each: Vec<_> =
                    self.answered.iter().map(|(who, count)| format!("{who} {count}")).collect();
                let (sum, total) = (number(sum), number(self.total));
                self.line(&format!("{sum} of {total} calls answered: {}", each.join(", ")));
            }
            View::Lines(_) => {}
        }
    }

    /// Marks a worker as killed.
    pub(crate) fn mark_killed(&self, who: &str) {
        if let View::Bars(bars) = &self.view {
            bars.mark_killed(who);
        }
    }

    /// The time since the run started.
    pub(crate) fn elapsed(&self) -> Duration {
        self.started_at.elapsed()
    }

    /// Removes the bars. The lines stay.
    pub(crate) fn clear(&self) {
        if let View::Bars(Bars { all, calls, workers, .. }) = &self.view {
            workers.values().chain([calls]).for_each(ProgressBar::finish_and_clear);
            all.clear().ok();
        }
    }

    fn line(&self, line: &str) {
        // Truncate the time to milliseconds.
        let ms = u64::try_from(self.elapsed().as_millis()).unwrap_or(u64::MAX);
        let line = format!("{:>8}  {line}", text::duration_ms(ms));
        match &self.view {
            View::Bars(bars) => drop(bars.all.println(output::wrap(&line, 10, output::error_width()))),
            View::Lines(format) => output::notice(&line, *format),
        }
    }

    fn paint(&self, tone: Tone, text: &str) -> String {
        let style = match tone {
            Tone::Plain => Style::new(),
            Tone::Good => AnsiColor::Green.on_default(),
            Tone::Bad => AnsiColor::Red.on_default().bold(),
        };
        match self.view {
            View::Bars(Bars { colours: true, .. }) => format!("{style}{text}{style:#}"),
            View::Bars(_) | View::Lines(_) => text.to_owned(),
        }
    }
}

impl Bars {
    fn new(all: MultiProgress, total: u64, columns: u16, colours: bool) -> Self {
        let tail = if columns < WIDE_TERMINAL_MIN { NARROW_TAIL } else { WIDE_TAIL };
        let calls = ProgressBar::new(total).with_style(style("", "cyan", tail, |state, tail| match tail {
            WIDE_TAIL => {
                let (done, all) = (number(state.pos()), number(state.len().unwrap_or_default()));
                format!("{done:>6} of {all} calls, {:.0} a second", state.per_sec())
            }
            _ => format!("{:>6}", state.pos()),
        }));
        Self { calls: all.add(calls), all, workers: BTreeMap::new(), tail, colours }
    }

    /// Sets the bar of the worker `by` to `count` answered calls, and the overall bar to `sum`.
    fn answered(&mut self, by: &str, count: u64, sum: u64) {
        if sum == 1 {
            self.calls.reset_eta();
        }
        self.calls.set_position(sum);
        let bar = self.workers.entry(by.to_owned()).or_insert_with(|| {
            let style = style("{prefix:<8} ", "green", self.tail, |state, _| format!("{:>6}", state.pos()));
            // Set the bar's length to half of all calls. The bar only serves to compare workers, and no
            // worker answers more than half.
            let total = self.calls.length().unwrap_or_default().div_ceil(2);
            self.all.add(ProgressBar::new(total).with_style(style).with_prefix(by.to_owned()))
        });
        bar.set_position(count);
    }

    fn mark_killed(&self, who: &str) {
        if let Some(bar) = self.workers.get(who) {
            let killed = |state: &ProgressState, _| format!("{:>6}  killed", state.pos());
            bar.set_style(style("{prefix:<8} ", "red", self.tail, killed));
            bar.abandon();
        }
    }
}

impl Drop for Progress {
    /// Removes the bars, so that an error is printed below the lines.
    fn drop(&mut self) {
        self.clear();
    }
}

/// The style of a bar that is as wide as the terminal allows, with `tail` columns for text after
/// it.
fn style(
    before: &str,
    colour: &str,
    tail: usize,
    text: fn(&ProgressState, usize) -> String,
) -> ProgressStyle {
    let template = format!("          {before}{{wide_bar:.{colour}/8}} {{tail:{tail}}}");
    let style = ProgressStyle::with_template(&template).unwrap_or_else(|_| ProgressStyle::default_bar());
    style
        .with_key("tail", move |state: &ProgressState, to: &mut dyn std::fmt::Write| {
            to.write_str(&text(state, tail)).ok();
        })
        .progress_chars("━━─")
}

/// Formats a number with separators between the thousands.
pub(crate) fn number(number: impl TryInto<u64>) -> String {
    HumanCount(number.try_into().unwrap_or(u64::MAX)).to_string()
}

/// Formats a number with its noun.
pub(crate) fn with_noun(count: usize, noun: &str) -> String {
    format!("{} {noun}{}", number(count), if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_readable() {
        assert_eq!(number(20_000_u64), "20,000");
        assert_eq!(
            (with_noun(1, "call"), with_noun(1000, "call")),
            ("1 call".to_owned(), "1,000 calls".to_owned())
        );
    }
}
