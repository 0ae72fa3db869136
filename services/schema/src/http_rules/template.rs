//! The path template of a `google.api.http` rule, such as `/v1/{name=shelves/*}/books:search`.

use std::{fmt::Write as _, ops::Range};

use percent_encoding::percent_decode_str;

/// Maximum length of a path template. A rule with a longer one is not served.
const TEMPLATE_BYTES_MAX: usize = 1024;

/// A parsed template.
///
/// Two forms that the grammar in `google/api/http.proto` lacks are accepted, because published APIs use them:
/// segments after `**`, and a trailing slash.
#[derive(Clone, Debug)]
pub(crate) struct Template {
    /// At least one segment, of which at most one is [`Segment::Many`].
    pub(crate) segments: Vec<Segment>,
    pub(crate) variables: Vec<Variable>,
    pub(crate) verb: Option<String>,
}

/// The pattern for a part of a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Segment {
    Literal(String),
    /// `*`: one segment that is not empty.
    One,
    /// `**`: any number of segments.
    Many,
}

/// The binding of consecutive segments to a field.
#[derive(Clone, Debug)]
pub(crate) struct Variable {
    /// The field's path, such as `book.name`.
    pub(crate) field: String,
    pub(crate) segments: Range<usize>,
}

/// The specificity of one position in a template, most specific first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rank {
    Literal,
    End,
    One,
    Many,
}

/// A template that cannot be parsed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TemplateError {
    #[error("the path has more than {TEMPLATE_BYTES_MAX} bytes")]
    TooLong,
    #[error("the path must start with `/`")]
    Relative,
    #[error("a variable must fill whole segments, as in /{{name}} or /{{name=books/*}}")]
    Variable,
    #[error("{0:?} is not a valid segment or verb")]
    Literal(String),
    #[error("the path has `**` twice")]
    Ambiguous,
}

// === impl Template ===

impl Template {
    pub(crate) fn parse(text: &str) -> Result<Self, TemplateError> {
        if text.len() > TEMPLATE_BYTES_MAX {
            return Err(TemplateError::TooLong);
        }
        let text = text.strip_prefix('/').ok_or(TemplateError::Relative)?;
        let (mut rest, verb) = match text.rsplit_once(':') {
            Some((path, verb)) if !verb.contains(['/', '}']) => (path, Some(literal(verb)?)),
            _ => (text, None),
        };
        let mut template = Self { segments: Vec::new(), variables: Vec::new(), verb };
        loop {
            let after = template.parse_next(rest)?;
            if after.is_empty() {
                break;
            }
            rest = after.strip_prefix('/').ok_or(TemplateError::Variable)?;
        }
        match template.segments.iter().filter(|segment| **segment == Segment::Many).count() {
            0 | 1 => Ok(template),
            _ => Err(TemplateError::Ambiguous),
        }
    }

    /// Parses the variable or segment at the start of `text`, and returns the rest.
    fn parse_next<'a>(&mut self, text: &'a str) -> Result<&'a str, TemplateError> {
        if text.is_empty() {
            self.segments.push(Segment::Literal(String::new()));
            return Ok(text);
        }
        let Some(text) = text.strip_prefix('{') else {
            let (segment, after) = text.split_at(text.find('/').unwrap_or(text.len()));
            self.segments.push(Segment::parse(segment)?);
            return Ok(after);
        };
        let (variable, after) = text.split_once('}').ok_or(TemplateError::Variable)?;
        let (field, pattern) = variable.split_once('=').unwrap_or((variable, "*"));
        let start = self.segments.len();
        for segment in pattern.split('/') {
            self.segments.push(Segment::parse(segment)?);
        }
        self.variables.push(Variable { field: field.to_owned(), segments: start..self.segments.len() });
        Ok(after)
    }

    /// Whether a percent-encoded path matches.
    pub(crate) fn matches(&self, path: &str) -> bool {
        let Some(path) = self.without_verb(path) else { return false };
        let (mut given, mut patterns) = (path.split('/'), self.segments.iter());
        while let Some(pattern) = patterns.next() {
            if *pattern == Segment::Many {
                return patterns.rev().all(|pattern| given.next_back().is_some_and(|it| pattern.matches(it)));
            }
            if !given.next().is_some_and(|segment| pattern.matches(segment)) {
                return false;
            }
        }
        given.next().is_none()
    }

    /// Returns the decoded value of each variable, or `None` if the path does not match.
    pub(crate) fn capture(&self, path: &str) -> Option<Vec<Vec<u8>>> {
        let given: Vec<_> = self.without_verb(path).filter(|_| self.matches(path))?.split('/').collect();
        let many = self.segments.iter().position(|segment| *segment == Segment::Many);
        let position = |index: usize| match many {
            Some(many) if index > many => index + given.len() - self.segments.len(),
            _ => index,
        };
        let value = |Variable { segments, .. }: &Variable| {
            let text = given[position(segments.start)..position(segments.end)].join("/");
            match &self.segments[segments.clone()] {
                [Segment::One | Segment::Literal(_)] => percent_decode_str(&text).collect(),
                // An encoded slash stays encoded, so that the service can tell it from a separator.
                _ => percent_decode_str(&text.replace("%2F", "%252F").replace("%2f", "%252f")).collect(),
            }
        };
        Some(self.variables.iter().map(value).collect())
    }

    /// Removes the leading slash and the verb. Without a verb in the template, a colon is ordinary text.
    fn without_verb<'a>(&self, path: &'a str) -> Option<&'a str> {
        let path = path.strip_prefix('/')?;
        self.verb.as_ref().map_or(Some(path), |verb| path.strip_suffix(verb)?.strip_suffix(':'))
    }

    /// The specificity of each position. Of two templates that match a path, the smaller sequence wins.
    pub(crate) fn ranks(&self) -> impl Iterator<Item = Rank> {
        let rank = |segment: &Segment| match segment {
            Segment::Literal(_) => Rank::Literal,
            Segment::One => Rank::One,
            Segment::Many => Rank::Many,
        };
        self.segments.iter().map(rank).chain([Rank::End])
    }

    /// Writes the template without its variables. `wildcard` writes the wildcard at an index.
    pub(crate) fn write(&self, mut wildcard: impl FnMut(usize) -> String) -> String {
        let mut text = String::new();
        for (index, segment) in self.segments.iter().enumerate() {
            text.push('/');
            match segment {
                Segment::Literal(literal) => text.push_str(literal),
                Segment::One | Segment::Many => text.push_str(&wildcard(index)),
            }
        }
        if let Some(verb) = &self.verb {
            write!(text, ":{verb}").expect("writing to a string cannot fail");
        }
        text
    }
}

// === impl Segment ===

impl Segment {
    fn parse(text: &str) -> Result<Self, TemplateError> {
        match text {
            "*" => Ok(Self::One),
            "**" => Ok(Self::Many),
            _ if text.contains(['{', '}']) => Err(TemplateError::Variable),
            _ => literal(text).map(Self::Literal),
        }
    }

    fn matches(&self, segment: &str) -> bool {
        match self {
            Self::Literal(literal) => percent_decode_str(literal).eq(percent_decode_str(segment)),
            Self::One | Self::Many => !segment.is_empty(),
        }
    }
}

fn literal(text: &str) -> Result<String, TemplateError> {
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b"{}*?#".contains(&byte);
    if text.is_empty() || !text.bytes().all(is_allowed) {
        return Err(TemplateError::Literal(text.to_owned()));
    }
    Ok(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn capture(template: &str, path: &str) -> Option<String> {
        let values = Template::parse(template).unwrap().capture(path)?;
        Some(String::from_utf8(values.join(&b'|')).unwrap())
    }

    #[test]
    fn variables_capture_their_segments() {
        for (template, path, expected) in [
            ("/", "/", Some("")),
            ("/v1/{a}/x/{b.c=*}", "/v1/1/%78/a%2Fb%20c", Some("1|a/b c")),
            ("/v1/{a=x/*/y/*}", "/v1/x/a%2fb/y/%41", Some("x/a%2fb/y/A")),
            ("/v1/{a=**}", "/v1/x//y/", Some("x//y/")),
            ("/v1/{a=x/**}", "/v1/x", Some("x")),
            ("/v1/{a=x/**}/{b}:go", "/v1/x/1/2/3:go", Some("x/1/2|3")),
            ("/v1/{a=**}/{b}", "/v1/1", Some("|1")),
            ("/v1/{a}", "/v1/urn:x", Some("urn:x")),
            ("/v1/{a}:go", "/v1/urn:x:go", Some("urn:x")),
            ("/v1/{a}:go", "/v1/x%3Ago", None),
            ("/v1/{a}:go", "/v1/:go", None),
            ("/v1/{a}", "/v1/", None),
            ("/v1/{a}", "/v1/x/", None),
            ("/v1/x/**/x", "/v1/x", None),
        ] {
            assert_eq!(capture(template, path).as_deref(), expected, "{template} {path}");
        }
    }

    #[test]
    fn a_malformed_template_is_rejected() {
        for template in ["", "v1", "//a", "/a*", "/a?b", "/a:", "/{a", "/{a}b", "/a{b}", "/{a={b}}", "/**/**"]
        {
            assert!(Template::parse(template).is_err(), "{template}");
        }
    }
}
