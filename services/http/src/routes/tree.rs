//! Finds the most specific route of a path: from the left, a literal comes before a parameter, and that before `/*`.

use std::{borrow::Cow, cmp::Reverse, collections::BTreeMap, fmt, sync::Arc};

use http::Method;

use super::pattern::{End, Pattern, matches_segment};
use crate::contract::{self, OTHER, VERBS};

/// The routes below one prefix. Keys are in lowercase.
#[derive(Debug, Default)]
pub(super) struct Tree {
    literals: BTreeMap<String, Self>,
    /// The longest first.
    parameters: Vec<(String, Self)>,
    /// The routes that end here, and those that take any rest. Both are sorted by their methods.
    ends: Vec<Entry>,
    rests: Vec<Entry>,
}

#[derive(Debug)]
struct Entry {
    pattern: Arc<Pattern>,
    verb: usize,
    methods: Methods,
    number: usize,
}

/// Why a route has requests of a verb, the most specific reason first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Methods {
    Named(String),
    /// Servers answer HEAD with the handler of GET.
    Get,
    All,
}

pub(super) struct Found {
    pub(super) number: usize,
    /// Whether the path also matches with its case and its final slash.
    pub(super) is_exact: bool,
}

struct Search<'a> {
    verb: usize,
    method: &'a [u8],
    path: &'a str,
    is_strict: bool,
}

impl Tree {
    /// Returns the number of an earlier entry for the same requests, which stays.
    pub(super) fn insert(
        &mut self,
        pattern: &Arc<Pattern>,
        verb: usize,
        methods: Methods,
        number: usize,
    ) -> Option<usize> {
        let tree = pattern.segments.iter().fold(self, |tree, segment| tree.child(segment.to_lowercase()));
        let entries = if pattern.end == End::Rest { &mut tree.rests } else { &mut tree.ends };
        let same = entries.iter().find(|it| (&it.pattern, it.verb, &it.methods) == (pattern, verb, &methods));
        let earlier = same.map(|it| it.number);
        if earlier.is_none() {
            entries.push(Entry { pattern: Arc::clone(pattern), verb, methods, number });
            entries.sort_by(|one, other| one.methods.cmp(&other.methods));
        }
        earlier
    }

    fn child(&mut self, segment: String) -> &mut Self {
        if !segment.contains('*') {
            return self.literals.entry(segment).or_default();
        }
        let order = |key: &String| (Reverse(key.len()), key.clone());
        let position = self.parameters.binary_search_by_key(&order(&segment), |(key, _)| order(key));
        let index = position.unwrap_or_else(|index| {
            self.parameters.insert(index, (segment, Self::default()));
            index
        });
        &mut self.parameters[index].1
    }

    /// Unless `is_strict`, case and a final slash are ignored.
    pub(super) fn find(&self, verb: usize, method: &[u8], path: &str, is_strict: bool) -> Option<Found> {
        let has_capitals = path.bytes().any(|byte| byte.is_ascii_uppercase() || !byte.is_ascii());
        let folded = if has_capitals { Cow::Owned(path.to_lowercase()) } else { Cow::Borrowed(path) };
        let segments = folded.strip_prefix('/')?.split_terminator('/');
        self.search(segments, &Search { verb, method, path, is_strict })
    }

    fn search<'a>(
        &self,
        mut segments: impl Iterator<Item = &'a str> + Clone,
        search: &Search<'_>,
    ) -> Option<Found> {
        let found = match segments.next() {
            None => search.among(&self.ends),
            Some(segment) => {
                let matching =
                    self.parameters.iter().filter(|(pattern, _)| matches_segment(pattern, segment));
                let mut children = self.literals.get(segment).into_iter().chain(matching.map(|(_, it)| it));
                children.find_map(|child| child.search(segments.clone(), search))
            }
        };
        found.or_else(|| search.among(&self.rests))
    }
}

impl Search<'_> {
    fn among(&self, entries: &[Entry]) -> Option<Found> {
        let mut entries = entries.iter().filter(|entry| {
            entry.verb == self.verb
                && match &entry.methods {
                    Methods::Named(name) if self.verb == OTHER => {
                        name.as_bytes().eq_ignore_ascii_case(self.method)
                    }
                    _ => true,
                }
        });
        let lenient = entries.clone().next().filter(|_| !self.is_strict);
        // `/orders` and `/orders/` may be two routes. A route for all methods does not hide one for this method.
        let exact = entries.find(|it| it.pattern.matches(self.path));
        let exact = exact.filter(|exact| lenient.is_none_or(|it| it.methods == exact.methods));
        exact.or(lenient).map(|entry| Found { number: entry.number, is_exact: exact.is_some() })
    }
}

// === impl Methods ===

impl Methods {
    /// The verbs of a route with these methods.
    pub(super) fn of(names: &[String]) -> Result<Vec<(usize, Self)>, String> {
        if names.is_empty() {
            return Ok((0..VERBS.len()).map(|verb| (verb, Self::All)).collect());
        }
        let mut all = Vec::new();
        for name in names.iter().map(|name| name.to_ascii_uppercase()) {
            let method = Method::try_from(&*name).ok().filter(|_| !matches!(&*name, "*" | "ANY" | "CONNECT"));
            let method =
                method.ok_or_else(|| format!("{name:?} is no method; leave the methods out for all"))?;
            all.extend((method == Method::GET).then(|| (contract::verb(&Method::HEAD), Self::Get)));
            all.push((contract::verb(&method), Self::Named(name)));
        }
        Ok(all)
    }
}

impl fmt::Display for Methods {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Named(name) => name,
            Self::Get => "HEAD",
            Self::All => "*",
        })
    }
}
