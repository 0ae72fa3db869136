//! Parses a value that is one of a fixed set, in any letter case, and with spaces or `-` for `_`.

use std::ffi::OsStr;

use clap::{
    Arg, Command, Error,
    builder::{PossibleValue, PossibleValuesParser, TypedValueParser},
};

use crate::parse::names::{self, Match};

/// A parser that accepts one of these names.
#[derive(Clone, Debug)]
pub(crate) struct OneOf(pub(crate) &'static [&'static str]);

// === impl OneOf ===

impl TypedValueParser for OneOf {
    type Value = String;

    fn parse_ref(&self, command: &Command, arg: Option<&Arg>, value: &OsStr) -> Result<String, Error> {
        let typed = value.to_string_lossy();
        let matched = match names::find(&typed, self.0.iter().copied()) {
            Match::Same(name) => OsStr::new(name),
            Match::Close(_) | Match::None => value,
        };
        PossibleValuesParser::new(self.0).parse_ref(command, arg, matched)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        Some(Box::new(self.0.iter().copied().map(PossibleValue::new)))
    }
}
