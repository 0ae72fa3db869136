//! The decoder's zero-sized error type.
//!
//! serde passes each value up through several `Result`s. If the error overlaps the value in memory, the
//! compiler moves the value in odd-sized pieces at each level, and the CPU stalls on each move. That took
//! half of the decoding time for a 64-byte array. So the error message is kept in a thread-local until the
//! decoder finishes.

use std::{cell::RefCell, fmt};

use serde::de;

use crate::codec::BadArguments;

/// A decoded value, or the error.
pub(super) type DecodeResult<T> = Result<T, DecodeFailed>;

thread_local! {
    /// The message of the most recent error, which is the one that serde returns.
    static LATEST_MESSAGE: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Maximum length of a decoding error's message, which may quote a value of any size. Longer messages are
/// truncated.
const TEXT_BYTES_MAX: usize = 4096;

/// A decoding error. Its message is in [`LATEST_MESSAGE`].
#[derive(Debug, thiserror::Error)]
#[error("{}", LATEST_MESSAGE.try_with(|latest| latest.borrow().clone()).unwrap_or_default())]
pub(super) struct DecodeFailed(());

impl DecodeFailed {
    /// Returns the error with its message.
    #[cold]
    pub(super) fn into_bad_arguments(self) -> BadArguments {
        BadArguments(self.to_string().into())
    }
}

// === impl DecodeFailed ===

impl de::Error for DecodeFailed {
    #[cold]
    fn custom<T: fmt::Display>(detail: T) -> Self {
        let mut text = detail.to_string();
        if text.len() > TEXT_BYTES_MAX {
            // Keep the end too, because it states what was expected.
            let half = TEXT_BYTES_MAX / 2 - '…'.len_utf8();
            text.replace_range(
                text.floor_char_boundary(half)..text.ceil_char_boundary(text.len() - half),
                "…",
            );
            text.shrink_to_fit();
        }
        // `try_with` fails only during thread exit. The error then has no message.
        let _ending = LATEST_MESSAGE.try_with(|latest| latest.replace(text));
        Self(())
    }
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Deserializer, de::Error as _};

    use crate::codec::Codec;

    #[derive(Debug)]
    struct Port;

    impl<'de> Deserialize<'de> for Port {
        fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
            u16::deserialize(from)
                .map(|_| Self)
                .map_err(|why| D::Error::custom(format_args!("no port: {why}")))
        }
    }

    fn error_message(text: &str) -> String {
        Codec::Exact.decode::<Port>(&Codec::Exact.encode(text).unwrap()).unwrap_err().to_string()
    }

    #[test]
    fn an_error_can_quote_the_previous_error() {
        assert_eq!(error_message("http"), "no port: invalid type: string \"http\", expected u16");
    }

    #[test]
    fn a_long_text_keeps_its_start_and_its_end() {
        let error_message = error_message(&"é".repeat(100_000));
        assert!(error_message.len() <= super::TEXT_BYTES_MAX, "{}", error_message.len());
        assert!(
            error_message.starts_with("no port: invalid type") && error_message.ends_with("expected u16")
        );
    }
}
