//! Parses trace ids.

/// Minimum length of a trace id prefix.
const PREFIX_MIN: usize = 6;
/// Length of a full trace id.
const ID_DIGITS: usize = 32;

/// Parses the id of a trace, or its first digits.
///
/// # Errors
/// The text is not an id, or has too few digits.
pub(crate) fn parse(text: &str) -> Result<String, String> {
    let text = text.trim();
    let is_id = (PREFIX_MIN..=ID_DIGITS).contains(&text.len()) && text.chars().all(|c| c.is_ascii_hexdigit());
    if is_id {
        Ok(text.to_ascii_lowercase())
    } else {
        Err(format!("a trace id has {ID_DIGITS} hexadecimal digits; the first {PREFIX_MIN} are enough"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_id_or_a_prefix_is_accepted() {
        assert_eq!(parse("3F2a91"), Ok("3f2a91".to_owned()));
        assert!(parse(&"0".repeat(32)).is_ok());
        for wrong in ["", "3f2a9", "3f2a9x", &"0".repeat(33), "3f2a-91"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
