//! Reads the text of the demo, and splits it into batches of lines.

use std::path::Path;

use anyhow::{Context as _, bail};
use qmesh::files;

use crate::words::{self, Counts};

/// The text that is used if no file is named.
const DEFAULT_TEXT: &str = include_str!("notes.txt");

/// Maximum size of the file. The demo holds its text in memory.
const INPUT_BYTES_MAX: usize = 256 << 20;

/// The text is repeated until it has this many lines.
const LINES_MIN: usize = 20_000;

/// A text is cut into about this many batches.
const TARGET_BATCHES: usize = 1000;

/// Minimum number of batches. With fewer, the work would be done before a worker could be killed and
/// replaced.
const BATCHES_MIN: usize = 100;

/// Maximum size of a batch. This is far below the 4 MiB message limit, since the response is larger than the
/// batch.
const BATCH_BYTES_MAX: usize = 512 << 10;

/// A text in batches.
#[derive(Debug)]
pub(crate) struct Input {
    /// The display name of the text.
    pub(crate) title: String,
    /// The lines of each batch, with their line ends.
    pub(crate) batches: Vec<Vec<String>>,
}

impl Input {
    /// Reads the file, or the text that comes with qmesh, and cuts it into batches of `batch` lines
    /// (default: about a thousand batches).
    pub(crate) fn read(file: Option<&Path>, batch: Option<usize>) -> anyhow::Result<Self> {
        let (title, text) = match file {
            Some(path) => {
                let text = files::read_text(path, INPUT_BYTES_MAX);
                let text = text.with_context(|| format!("cannot read {}", path.display()))?;
                (path.display().to_string(), text)
            }
            None => {
                let times = LINES_MIN.div_ceil(DEFAULT_TEXT.lines().count());
                ("the text that comes with qmesh".to_owned(), DEFAULT_TEXT.repeat(times))
            }
        };
        Self::split(title, &text, batch)
    }

    /// Splits a text into batches.
    fn split(title: String, text: &str, batch: Option<usize>) -> anyhow::Result<Self> {
        let lines: Vec<_> = text.split_inclusive('\n').map(str::to_owned).collect();
        if lines.is_empty() {
            bail!("{title} is empty: there is nothing to count");
        }
        if let Some(at) = lines.iter().position(|line| line.len() > BATCH_BYTES_MAX) {
            bail!(
                "line {} of {title} is over {} KiB, more than a call should carry",
                at + 1,
                BATCH_BYTES_MAX >> 10
            );
        }
        let count = lines.len();
        let batches = split_into_batches(lines, batch.unwrap_or(count / TARGET_BATCHES).max(1));
        if batches.len() < BATCHES_MIN {
            bail!(
                "{title} has {count} lines, which make {} calls; the demo needs {BATCHES_MIN} to kill a process in the middle of them: \
                 use a longer file{}",
                batches.len(),
                if count < BATCHES_MIN { "" } else { ", or a smaller --batch" }
            );
        }
        Ok(Self { title, batches })
    }

    /// Counts the whole text in this process.
    pub(crate) fn count(&self) -> Counts {
        words::count(self.batches.iter().flatten())
    }
}

/// Cuts lines into batches of `lines_max` lines, or fewer if the lines are long.
fn split_into_batches(lines: Vec<String>, lines_max: usize) -> Vec<Vec<String>> {
    let mut batches: Vec<Vec<String>> = Vec::new();
    let mut bytes = 0;
    for line in lines {
        bytes += line.len();
        match batches.last_mut() {
            Some(batch) if batch.len() < lines_max && bytes <= BATCH_BYTES_MAX => batch.push(line),
            _ => {
                bytes = line.len();
                batches.push(vec![line]);
            }
        }
    }
    batches
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(text: &str, batch: Option<usize>) -> anyhow::Result<Input> {
        Input::split("text".to_owned(), text, batch)
    }

    #[test]
    fn the_default_text_yields_about_a_thousand_batches() {
        let input = Input::read(None, None).unwrap();
        assert!((1000..1100).contains(&input.batches.len()), "{}", input.batches.len());
        assert!(input.count().lines >= 20_000);
    }

    #[test]
    fn the_batches_concatenate_to_the_original_text() {
        let text = "a\r\n\nb \n".repeat(100) + "no end of line";
        let input = split(&text, Some(3)).unwrap();
        assert_eq!(input.batches.concat().concat(), text);
        assert_eq!(input.count().lines, 301);
    }

    #[test]
    fn a_file_that_is_not_text_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, b"caf\xe9\n".repeat(150)).unwrap();
        let error = Input::read(Some(file.path()), None).unwrap_err();
        assert!(format!("{error:#}").contains("save it as UTF-8"), "{error:#}");
    }

    #[test]
    fn long_lines_make_smaller_batches() {
        let line = "x".repeat(BATCH_BYTES_MAX / 2 - 1) + "\n";
        let batches = split_into_batches(vec![line; 5], 20);
        assert_eq!(batches.iter().map(Vec::len).collect::<Vec<_>>(), [2, 2, 1]);
    }

    #[test]
    fn unsuitable_input_is_rejected_with_the_reason() {
        let check = |text: &str, batch, expected: &str| {
            let error = split(text, batch).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        };
        check("", None, "text is empty");
        check(&"x\n".repeat(60), None, "60 lines, which make 60 calls");
        check(&"x\n".repeat(600), Some(50), "which make 12 calls");
        check(&"x".repeat(BATCH_BYTES_MAX + 1), None, "line 1 of text is over 512 KiB");
    }
}
