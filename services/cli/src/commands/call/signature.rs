//! Parses the parameters from a method signature such as `count(texts: Receiver<String>, most: Option<u64>)
//! -> u64`.

/// A parameter of a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Parameter<'a> {
    pub(super) name: &'a str,
    /// The parameter's type, as written in the signature.
    pub(super) kind: &'a str,
}

/// The parameters, in order.
pub(super) fn parameters(signature: &str) -> Vec<Parameter<'_>> {
    let inside = signature.split_once('(').map_or("", |(_, rest)| rest);
    let (mut depth, mut start, mut found) = (0_usize, 0, Vec::new());
    for (at, c) in inside.char_indices() {
        match c {
            ')' | ',' if depth == 0 => {
                found.extend(Parameter::parse(&inside[start..at]));
                start = at + 1;
                if c == ')' {
                    break;
                }
            }
            '(' | '<' | '[' => depth += 1,
            ')' | '>' | ']' => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    found
}

// === impl Parameter ===

impl<'a> Parameter<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let (name, kind) = text.split_once(':')?;
        Some(Self { name: name.trim(), kind: kind.trim() })
    }

    /// Whether the parameter is a stream that the caller sends.
    pub(super) fn is_stream(self) -> bool {
        self.kind.split('<').next().is_some_and(|outer| outer.trim_end().ends_with("Receiver"))
    }

    /// Returns an example value, as JSON.
    pub(super) fn example(self) -> &'static str {
        match self.kind {
            "String" => "\"…\"",
            "bool" => "true",
            kind if kind.starts_with(['u', 'i', 'f']) && kind.ends_with(|c: char| c.is_ascii_digit()) => "1",
            _ => "…",
        }
    }

    /// Whether the parameter is required.
    pub(super) fn is_required(self) -> bool {
        // The type `..` stands for any number of arguments to a published qtalk peer, including none.
        !self.is_stream()
            && self.kind != ".."
            && !self.kind.split('<').next().is_some_and(|outer| outer.trim_end().ends_with("Option"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use qmesh_test_support::seeded;

    #[test]
    fn parameters_are_split_correctly() {
        let signature =
            "put(items: Receiver<(u8, String)>, to: HashMap<String, [u8; 4]>, most: Option<u64>) -> (u8, u8)";
        let found: Vec<_> = parameters(signature)
            .into_iter()
            .map(|parameter| (parameter.name, parameter.is_stream(), parameter.is_required()))
            .collect();
        assert_eq!(found, [("items", true, false), ("to", false, true), ("most", false, false)]);
        assert!(parameters("now() -> Reading").is_empty());
    }

    #[test]
    fn arbitrary_text_does_not_panic() {
        seeded::run(&"[a-z:,<>()\\[\\] é-]{0,40}", |text| drop(parameters(&text)));
    }
}
