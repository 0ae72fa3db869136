//! The path of a route, such as `/orders/{id}` or `/admin/*`.

use percent_encoding::percent_decode_str;
use qmesh::Rules;

/// Maximum segments of a route's path.
const SEGMENTS_MAX: usize = 64;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Pattern {
    /// Each is a literal, or has `*` for its parameters.
    pub(super) segments: Vec<String>,
    pub(super) end: End,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Segment,
    Slash,
    /// Anything may follow.
    Rest,
}

impl Pattern {
    /// The error continues a sentence about the path.
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let text = text.strip_prefix('/').ok_or("must start with a slash")?;
        let mut segments: Vec<_> = text.split('/').collect();
        let is_rest =
            |last: &str| last == "*" || (last.starts_with("{*") && last.find('}') == Some(last.len() - 1));
        let end = match segments.pop_if(|last| last.is_empty() || is_rest(last)) {
            None => End::Segment,
            Some("") => End::Slash,
            Some(_) => End::Rest,
        };
        if segments.len() > SEGMENTS_MAX {
            return Err("has more than 64 segments");
        }
        Ok(Self { segments: segments.into_iter().map(segment).collect::<Result<_, _>>()?, end })
    }

    /// Whether a path matches with its case and its final slash.
    pub(super) fn matches(&self, path: &str) -> bool {
        let mut segments = path.split('/').skip(1);
        self.segments.iter().all(|pattern| segments.next().is_some_and(|it| matches_segment(pattern, it)))
            && match self.end {
                End::Segment => segments.next().is_none(),
                End::Slash => segments.eq([""]),
                End::Rest => true,
            }
    }
}

pub(super) fn matches_segment(pattern: &str, segment: &str) -> bool {
    !segment.is_empty() && Rules::pattern_matches(pattern, segment)
}

fn segment(mut text: &str) -> Result<String, &'static str> {
    if matches!(text, "" | "." | "..") {
        return Err("has an empty segment, `.` or `..`");
    }
    if text.starts_with([':', '<']) || text.contains("{*") || text.contains("**") {
        return Err("must write a parameter as {name}, and the rest of a path as a final /*");
    }
    let mut pattern = String::new();
    loop {
        let (literal, parameter) = text.split_once('{').map_or((text, None), |(it, rest)| (it, Some(rest)));
        if literal.contains(['}', '?', '#']) {
            return Err("has a query, a fragment or a stray `}`");
        }
        pattern.push_str(&percent_decode_str(literal).decode_utf8_lossy());
        let Some(parameter) = parameter else { return Ok(pattern) };
        (_, text) = parameter.split_once('}').ok_or("has a `{` that is not closed")?;
        pattern.push('*');
    }
}
