//! Draws the connectors between the rows of a tree.

/// Returns the prefix of each row, such as `│  └─ `. `depths` is each row's number of ancestors.
pub(crate) fn branches(depths: impl DoubleEndedIterator<Item = usize>) -> Vec<String> {
    // For each depth, whether a later sibling exists. The rows are visited last to first, so that each row's
    // later siblings have already been seen.
    let mut has_next = Vec::new();
    let lines = depths.rev().map(|depth| {
        has_next.resize(depth + 1, false);
        let line = (1..=depth).map(|level| match (level == depth, has_next[level]) {
            (true, true) => "├─ ",
            (true, false) => "└─ ",
            (false, true) => "│  ",
            (false, false) => "   ",
        });
        let line = line.collect();
        has_next[depth] = true;
        line
    });
    let mut lines: Vec<String> = lines.collect();
    lines.reverse();
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_connected_to_their_parent_and_next_sibling() {
        let lines = branches([0, 1, 2, 2, 1, 2, 0, 1].into_iter());
        assert_eq!(lines, ["", "├─ ", "│  ├─ ", "│  └─ ", "└─ ", "   └─ ", "", "└─ "]);
    }
}
