//! Checks the result of a run, and prints it.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    time::Duration,
};

use qmesh::HumanDuration;
use qmesh_terminal::{
    output::{self, OutputFormat, Shade, Table, TableCell},
    text,
};
use serde::Serialize;

use crate::{
    names::{REPLACEMENT, WORKERS},
    progress::{number, with_noun},
    record,
    run::RunOutcome,
    words::{Counts, WordFrequency},
};

/// The statistics of a run, for JSON output.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Statistics {
    lines: u64,
    calls: usize,
    failed: usize,
    /// The attempts that the mesh made beyond the first of each call.
    retried: u64,
    /// The number of batches that were executed more than once.
    executed_twice: usize,
    /// The name of the worker that was killed.
    killed: String,
    /// The number of calls that the killed worker had answered.
    answered_by_killed: usize,
    /// The time from the kill until the caller's directory dropped the worker.
    dead_in_directory_ms: u64,
    /// Whether the check of the result found no discrepancy.
    verified: bool,
    /// The worker that was made unhealthy.
    sick: String,
    /// The time from making the worker unhealthy until the caller ejected it.
    ejected_after_ms: u64,
    /// The batches that the demo sent again because the unhealthy worker failed them.
    resent: u64,
    /// The calls with an empty batch, made after the text ran out so that the ejection could still happen.
    empty_calls: u64,
}

/// The checked result of a run.
#[derive(Debug)]
pub(crate) struct Report {
    statistics: Statistics,
    /// The counts of the whole text, computed in this process without the mesh.
    expected: Counts,
    in_flight_at_kill: usize,
    /// The duration of the run.
    took: Duration,
    rows: Vec<Row>,
    /// The discrepancies found in the result.
    problems: Vec<String>,
}

/// One worker's results: the batches that it answered, and the batches that its record file lists as
/// executed.
#[derive(Debug)]
struct Row {
    name: String,
    answered: BTreeSet<u64>,
    executed: Vec<u64>,
}

impl Report {
    /// Verifies the responses against `expected`, which was counted in this process, and against the record
    /// file of each worker in `names`. The files are in the directory `data`.
    pub(crate) fn new(
        outcome: &RunOutcome,
        expected: Counts,
        data: &Path,
        names: &[String],
    ) -> anyhow::Result<Self> {
        let row = |name: &String| {
            let answered = outcome.ledger.answered_by(name).collect();
            Ok(Row { name: name.clone(), answered, executed: record::read(data, name)? })
        };
        let rows: Vec<_> = names.iter().map(row).collect::<anyhow::Result<_>>()?;
        let problems = find_problems(outcome, &expected, &rows);
        let RunOutcome { ledger, kill, gray_failure, .. } = outcome;
        let ejected_after = gray_failure.ejected_after.unwrap_or_default().as_millis();
        let dead_in_directory = kill.gone_after.unwrap_or_default().as_millis();
        let statistics = Statistics {
            lines: expected.lines,
            calls: ledger.finished_calls(),
            failed: ledger.failures().len(),
            retried: outcome.retried,
            executed_twice: count_executed_twice(&rows),
            killed: kill.name.clone(),
            answered_by_killed: ledger.answered_by(&kill.name).len(),
            dead_in_directory_ms: u64::try_from(dead_in_directory).unwrap_or(u64::MAX),
            verified: problems.is_empty(),
            sick: gray_failure.name.clone(),
            ejected_after_ms: u64::try_from(ejected_after).unwrap_or(u64::MAX),
            resent: gray_failure.resent,
            empty_calls: gray_failure.empty_calls,
        };
        let (in_flight_at_kill, took) = (kill.in_flight, outcome.took);
        Ok(Self { statistics, expected, in_flight_at_kill, took, rows, problems })
    }

    /// Whether no call failed and the result is right.
    pub(crate) const fn is_success(&self) -> bool {
        self.statistics.verified && self.statistics.failed == 0
    }

    /// Prints the report. As JSON, it is one line.
    ///
    /// # Errors
    /// Standard output cannot be written to.
    pub(crate) fn print(&self, output: OutputFormat) -> anyhow::Result<()> {
        match output {
            OutputFormat::Table => {
                output::line("")?;
                self.processes().print()?;
                output::line("")?;
                self.summary().print()?;
                output::line(format!("\n{}", self.verdict()))?;
            }
            OutputFormat::Json => {
                self.problems
                    .iter()
                    .for_each(|problem| output::notice(&format!("not verified: {problem}"), output));
                output::json(&self.statistics)?;
            }
        }
        Ok(())
    }

    fn processes(&self) -> Table {
        let mut table = Table::new(["PROCESS", "ANSWERED", "EXECUTED", "NOTE"]).droppable(&["EXECUTED"]);
        for row in &self.rows {
            let (note, shade) = match row.name.as_str() {
                name if name == self.statistics.killed => (
                    format!("killed with {} in flight", with_noun(self.in_flight_at_kill, "call")),
                    Shade::Bad,
                ),
                name if name == self.statistics.sick => {
                    ("made unhealthy, and ejected".to_owned(), Shade::Warning)
                }
                REPLACEMENT => ("started after the kill".to_owned(), Shade::Good),
                name if name == WORKERS[0] => {
                    ("the seed, through which all others joined".to_owned(), Shade::Faint)
                }
                _ => (String::new(), Shade::Plain),
            };
            let (answered, executed) = (row.answered.len() as u64, row.executed.len() as u64);
            table.row([
                TableCell::new(row.name.clone(), Shade::Name),
                TableCell::new(format!("{:>8}", number(answered)), Shade::Plain),
                TableCell::new(format!("{:>8}", number(executed)), Shade::Plain),
                TableCell::new(note, shade),
            ]);
        }
        table
    }

    fn summary(&self) -> Table {
        let (statistics, expected) = (&self.statistics, &self.expected);
        let WordFrequency { word, times } = expected.most_frequent().unwrap_or_default();
        let different = number(expected.frequencies.len() as u64);
        let words = number(expected.words);
        let dead = text::duration_ms(statistics.dead_in_directory_ms);
        let ejected = text::duration_ms(statistics.ejected_after_ms);
        let empty_calls_note = match statistics.empty_calls {
            0 => String::new(),
            calls => format!("; empty calls added: {calls}"),
        };
        let mut table = Table::new(["", ""]);
        for (label, value) in [
            ("lines", number(expected.lines)),
            (
                "words",
                format!("{words} ({different} different); most frequent: “{word}”, {} times", number(times)),
            ),
            ("calls", format!("{} in {}", number(statistics.calls as u64), HumanDuration(self.took))),
            ("failed", number(statistics.failed as u64)),
            (
                "retried",
                format!("{}, since {} no longer answered", number(statistics.retried), statistics.killed),
            ),
            ("executed twice", format!("{}, counted once", number(statistics.executed_twice as u64))),
            ("death noticed", format!("{dead} after {} was killed", statistics.killed)),
            ("ejected", format!("{ejected} after {} became unhealthy{empty_calls_note}", statistics.sick)),
            (
                "sent again",
                format!("{}, which {} answered with Unavailable", number(statistics.resent), statistics.sick),
            ),
        ] {
            table.row([TableCell::new(label.to_owned(), Shade::Faint), TableCell::new(value, Shade::Plain)]);
        }
        table
    }

    fn verdict(&self) -> String {
        if self.problems.is_empty() {
            return format!("{}: the same totals as a count without the mesh", output::bold("verified"));
        }
        format!("{}: {}", output::bold("NOT verified"), self.problems.join("; "))
    }
}

/// Returns the discrepancies in the responses, if any.
fn find_problems(outcome: &RunOutcome, expected: &Counts, rows: &[Row]) -> Vec<String> {
    let mut problems = Vec::new();
    if outcome.ledger.sum() != expected {
        let (sum, expected) = (outcome.ledger.sum(), expected);
        problems.push(format!(
            "the answers add up to {} lines, {} words and {} bytes, but this process counts {}, {} and {}",
            sum.lines, sum.words, sum.bytes, expected.lines, expected.words, expected.bytes
        ));
    }
    for Row { name, answered, executed } in rows {
        let recorded: BTreeSet<_> = executed.iter().collect();
        let unrecorded = answered.iter().filter(|batch| !recorded.contains(batch)).count();
        if unrecorded > 0 {
            problems.push(format!("{name} answered {} it did not record", with_noun(unrecorded, "call")));
        }
    }
    if let Some((batch, why)) = outcome.ledger.failures().first_key_value() {
        let failed = with_noun(outcome.ledger.failures().len(), "call");
        problems.push(format!("{failed} failed; the first was batch {batch}: {why}"));
    }
    problems
}

/// How many batches are in the records more than once.
fn count_executed_twice(rows: &[Row]) -> usize {
    let mut times: BTreeMap<u64, usize> = BTreeMap::new();
    for batch in rows.iter().flat_map(|row| &row.executed) {
        *times.entry(*batch).or_default() += 1;
    }
    times.values().filter(|times| **times > 1).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(name: &str, executed: &[u64]) -> Row {
        Row { name: name.to_owned(), answered: BTreeSet::new(), executed: executed.to_vec() }
    }

    #[test]
    fn a_batch_in_two_records_or_twice_in_one_was_executed_twice() {
        let rows = [row("a", &[1, 2, 3, 3]), row("b", &[2, 4, 3])];
        assert_eq!(count_executed_twice(&rows), 2);
        assert_eq!(count_executed_twice(&rows[..0]), 0);
    }

    #[test]
    fn json_fields_are_in_the_documented_order() {
        let statistics = Statistics {
            lines: 20_000,
            calls: 1000,
            failed: 0,
            retried: 21,
            executed_twice: 9,
            killed: "words-2".into(),
            answered_by_killed: 84,
            dead_in_directory_ms: 1600,
            verified: true,
            sick: "words-3".into(),
            ejected_after_ms: 400,
            resent: 12,
            empty_calls: 0,
        };
        assert_eq!(
            serde_json::to_string(&statistics).unwrap(),
            r#"{"lines":20000,"calls":1000,"failed":0,"retried":21,"executed_twice":9,"killed":"words-2","answered_by_killed":84,"dead_in_directory_ms":1600,"verified":true,"sick":"words-3","ejected_after_ms":400,"resent":12,"empty_calls":0}"#
        );
    }
}
