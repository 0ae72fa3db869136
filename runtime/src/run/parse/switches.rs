//! Parses boolean settings.

/// Parses a boolean.
///
/// # Errors
/// Returns a message that shows the expected syntax.
pub fn parse(text: &str) -> Result<bool, String> {
    match text.trim().to_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err("write true or false".to_owned()),
    }
}
