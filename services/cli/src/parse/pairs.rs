//! Parses `NAME=VALUE`.

/// Splits at the first `=`, and keeps both parts as typed.
///
/// # Errors
/// There is no `=`.
pub(crate) fn parse_pair(text: &str) -> Result<(String, String), &'static str> {
    text.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned())).ok_or("it needs a `=`")
}
