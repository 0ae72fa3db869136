//! The service of the demo, which counts the words of a batch of lines.

use std::collections::BTreeMap;

use qmesh::{Code, ErrorCode};
use serde::{Deserialize, Serialize};

/// The counts of some lines. The counts of all batches add up to the counts of the whole text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Counts {
    pub(crate) lines: u64,
    pub(crate) words: u64,
    pub(crate) bytes: u64,
    /// How often each word occurs.
    pub(crate) frequencies: BTreeMap<String, u64>,
}

/// The answer for a batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Counted {
    /// The worker that counted it.
    pub(crate) by: String,
    pub(crate) counts: Counts,
}

/// Why a batch was not counted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub(crate) enum CountError {
    /// The worker could not record the batch, and so must not answer it.
    #[error("{by} cannot record batch {batch}: {problem}")]
    NotRecorded { by: String, batch: u64, problem: String },
    /// The worker is unhealthy, as if it had lost its database. It did not start the batch.
    #[error("{by} is unavailable")]
    Unavailable { by: String },
}

/// These status codes indicate a fault of the worker, so they count towards its ejection.
impl ErrorCode for CountError {
    fn code(&self) -> Code {
        match self {
            Self::NotRecorded { .. } => Code::Internal,
            Self::Unavailable { .. } => Code::Unavailable,
        }
    }
}

/// Counts words.
#[qmesh::service(name = "words.Counter")]
pub(crate) trait Counter {
    /// Counts a batch of lines. The method is idempotent, so a call with an unknown outcome is
    /// retried.
    #[idempotent]
    async fn count(&self, batch: u64, lines: Vec<String>) -> Result<Counted, CountError>;
}

/// A word, and how often it occurs.
#[derive(Default)]
pub(crate) struct WordFrequency<'a> {
    pub(crate) word: &'a str,
    pub(crate) times: u64,
}

/// Counts lines, words and bytes. Words are separated by white space, and counted in lower case
/// without punctuation around them.
pub(crate) fn count<'a>(lines: impl IntoIterator<Item = &'a String>) -> Counts {
    let mut counts = Counts::default();
    for line in lines {
        counts.lines += 1;
        counts.bytes += line.len() as u64;
        let words = line.split_whitespace().map(|word| word.trim_matches(|c: char| !c.is_alphanumeric()));
        for word in words.filter(|word| !word.is_empty()) {
            counts.words += 1;
            *counts.frequencies.entry(word.to_lowercase()).or_default() += 1;
        }
    }
    counts
}

// === impl Counts ===

impl Counts {
    /// Adds the counts of further lines.
    pub(crate) fn add(&mut self, other: Self) {
        self.lines += other.lines;
        self.words += other.words;
        self.bytes += other.bytes;
        for (word, times) in other.frequencies {
            *self.frequencies.entry(word).or_default() += times;
        }
    }

    /// Returns the most frequent word. A tie goes to the word that comes first alphabetically.
    pub(crate) fn most_frequent(&self) -> Option<WordFrequency<'_>> {
        let most = self.frequencies.iter().rev().max_by_key(|(_, times)| **times);
        most.map(|(word, times)| WordFrequency { word: word.as_str(), times: *times })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(text: &str) -> Vec<String> {
        text.split_inclusive('\n').map(str::to_owned).collect()
    }

    #[test]
    fn words_are_counted_without_case_and_punctuation() {
        let counts = count(&lines("One, two; (two) don't\n\n -- ÜBER über\n"));
        assert_eq!((counts.lines, counts.words, counts.bytes), (3, 6, 39));
        let frequencies: Vec<_> =
            counts.frequencies.iter().map(|(word, times)| (word.as_str(), *times)).collect();
        assert_eq!(frequencies, [("don't", 1), ("one", 1), ("two", 2), ("über", 2)]);
        assert_eq!(counts.most_frequent().map(|most| (most.word, most.times)), Some(("two", 2)));
    }

    #[test]
    fn the_counts_of_batches_add_up_to_those_of_the_text() {
        let lines = lines("a b c\nb c\nc\n\nlast a");
        let mut sum = Counts::default();
        for batch in lines.chunks(2) {
            sum.add(count(batch));
        }
        assert_eq!(sum, count(&lines));
    }
}
