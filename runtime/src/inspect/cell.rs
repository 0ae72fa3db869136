//! One value of a view.

use std::{ops::Range, time::Duration};

use serde::{Deserialize, Serialize};

use crate::time::duration::{HumanDuration, millis};

/// Maximum length of a cell's text. The rest is cut off.
const CELL_BYTES_MAX: usize = 2048;

/// A value in a table or a view. Strings, numbers and durations convert into it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Cell {
    /// The value.
    pub text: String,
    /// How tools format it.
    pub kind: CellKind,
    /// The number to sort by, if that is not the text.
    pub order: Option<u64>,
    /// Its colour.
    pub tone: Tone,
    /// The path of the view that it opens.
    pub link: Option<Vec<String>>,
    /// The start and the end of a bar that tools draw beside the text, in thousandths of the column.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bar: Option<[u64; 2]>,
}

/// How tools format a [`Cell`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum CellKind {
    /// Aligned right, and sorted by value.
    Number,
    /// Unix milliseconds, shown in the operator's time zone.
    Time,
    /// Shown as it is.
    #[default]
    #[serde(other)]
    Text,
}

/// The colour of a [`Cell`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Tone {
    /// Less important.
    Muted,
    /// Needs attention.
    Warn,
    /// A failure.
    Bad,
    /// No colour.
    #[default]
    #[serde(other)]
    Plain,
}

impl Cell {
    /// Creates a cell with a time, given in Unix milliseconds.
    #[must_use]
    pub fn time(unix_ms: u64) -> Self {
        Self { kind: CellKind::Time, ..unix_ms.into() }
    }

    /// Colours the cell, unless it is the number 0.
    #[must_use]
    pub fn tone(self, tone: Tone) -> Self {
        if self.kind == CellKind::Number && self.text == "0" { self } else { Self { tone, ..self } }
    }

    /// Adds a bar that shows where `part` lies within `whole`. A column of them is a timeline.
    #[must_use]
    pub fn bar(self, part: Range<u64>, whole: Range<u64>) -> Self {
        let length = whole.end.saturating_sub(whole.start).max(1);
        let place = |at: u64| at.saturating_sub(whole.start).min(length).saturating_mul(1000) / length;
        Self { bar: Some([part.start, part.end.max(part.start)].map(place)), ..self }
    }

    /// Makes the cell open the view at `path`.
    #[must_use]
    pub fn link(self, path: &[&str]) -> Self {
        Self { link: Some(path.iter().map(|&it| it.to_owned()).collect()), ..self }
    }
}

pub(super) fn truncate(text: &str, bytes_max: usize) -> String {
    let start = &text[..text.floor_char_boundary(bytes_max)];
    if start.len() == text.len() {
        text.to_owned()
    } else {
        format!("{start}… ({} bytes in all)", text.len())
    }
}

macro_rules! cells {
    ($kind:ident: $($source:ty),*) => {$(
        impl From<$source> for Cell {
            fn from(value: $source) -> Self {
                Self { text: truncate(&value.to_string(), CELL_BYTES_MAX), kind: CellKind::$kind, ..Self::default() }
            }
        }
    )*};
}
cells!(Text: &str, String, &String, bool);
cells!(Number: u8, u16, u32, u64, usize, i32, i64, f64);

impl From<Duration> for Cell {
    fn from(value: Duration) -> Self {
        Self { kind: CellKind::Number, order: Some(millis(value)), ..HumanDuration(value).to_string().into() }
    }
}

impl<T: Into<Self>> From<Option<T>> for Cell {
    fn from(value: Option<T>) -> Self {
        value.map(Into::into).unwrap_or_default()
    }
}
