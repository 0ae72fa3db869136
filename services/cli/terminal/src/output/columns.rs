//! Aligns the columns of lines that are printed one by one.

/// The width of each column, which is the length of its longest cell so far.
#[derive(Debug, Default)]
pub struct Columns(Vec<usize>);

/// Maximum column width. Longer cells do not widen their column.
const WIDTH_MAX: usize = 32;

impl Columns {
    /// Makes a column wide enough for a text. Returns whether it became wider.
    pub fn widen(&mut self, column: usize, text: &str) -> bool {
        if self.0.len() <= column {
            self.0.resize(column + 1, 0);
        }
        let width = text.chars().count().min(WIDTH_MAX);
        let is_wider = width > self.0[column];
        self.0[column] = self.0[column].max(width);
        is_wider
    }

    /// The spaces between the end of a text and the end of its column.
    pub fn gap(&self, column: usize, text: &str) -> String {
        let width = self.0.get(column).copied().unwrap_or_default();
        " ".repeat(width.saturating_sub(text.chars().count()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_column_never_becomes_narrower() {
        let mut columns = Columns::default();
        assert_eq!(columns.gap(1, "a"), "");
        assert!(columns.widen(1, "alpha") && !columns.widen(1, "ä"));
        assert_eq!((columns.gap(1, "ä"), columns.gap(1, "alphabet")), ("    ".to_owned(), String::new()));
        columns.widen(1, &"x".repeat(100));
        assert_eq!(columns.gap(1, "").len(), WIDTH_MAX);
    }
}
