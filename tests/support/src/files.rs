//! Changes files as an operator would.

use std::path::Path;

/// Moves a file, like `mv`.
///
/// # Panics
/// The file cannot be moved.
#[track_caller]
#[expect(clippy::disallowed_methods, reason = "no test of these files cuts the power")]
pub fn move_file(from: impl AsRef<Path>, to: impl AsRef<Path>) {
    std::fs::rename(from, to).expect("the file is moved");
}
