//! The paths that servers may read in one request. Pure.
//!
//! Servers differ in whether they decode escapes, merge slashes and resolve dot segments, and in the order of those
//! steps. The mesh passes a path on unchanged, so the rules must allow the result of every sequence of them.

use std::borrow::Cow;

use percent_encoding::percent_decode;

/// Maximum bytes in the spellings of one request. Beyond it, a service with routes refuses the request.
const SPELLINGS_BYTES_MAX: usize = 256 << 10;
/// The least that a spelling counts, which limits their number.
const SPELLING_BYTES_MIN: usize = 2 << 10;

const STEPS: [fn(&str) -> String; 8] = [
    |path| decode(path, |byte| byte != b'/' && byte != b'%'),
    |path| decode(path, |_| true),
    merge_slashes,
    resolve_dots,
    |path| path.replace('\\', "/"),
    drop_parameters,
    drop_authority,
    // Some servers decode before they look for the query, or use C strings.
    |path| path.split(['?', '#', '\0']).next().unwrap_or_default().to_owned(),
];

/// Limits the work for one request.
pub(crate) struct Budget {
    bytes_left: Option<usize>,
}

/// Like [`Budget::each`], for a single path.
pub(crate) fn each(path: &str, visit: impl FnMut(&str) -> bool) {
    Budget::default().each(path, visit);
}

impl Budget {
    /// Visits each spelling, the literal one first, until `visit` returns `false` or the budget is exhausted.
    pub(crate) fn each(&mut self, path: &str, mut visit: impl FnMut(&str) -> bool) {
        // Routes have their text decoded, and a client cannot send these characters in another way.
        let path = match path.contains('%') {
            true => Cow::Owned(decode(path, |byte| !byte.is_ascii_graphic())),
            false => Cow::Borrowed(path),
        };
        if !self.spend(&path) || !visit(&path) || is_plain(&path) {
            return;
        }
        let (mut found, mut next) = (vec![path.into_owned()], 0);
        while let Some(spellings) = found.get(next).map(|path| STEPS.map(|step| step(path))) {
            next += 1;
            for spelling in spellings {
                if found.contains(&spelling) {
                    continue;
                }
                if !self.spend(&spelling) || !visit(&spelling) {
                    return;
                }
                found.push(spelling);
            }
        }
    }

    fn spend(&mut self, path: &str) -> bool {
        self.bytes_left = self.bytes_left.and_then(|it| it.checked_sub(path.len().max(SPELLING_BYTES_MIN)));
        !self.is_exhausted()
    }

    pub(crate) const fn is_exhausted(&self) -> bool {
        self.bytes_left.is_none()
    }
}

impl Default for Budget {
    fn default() -> Self {
        Self { bytes_left: Some(SPELLINGS_BYTES_MAX) }
    }
}

/// Whether no step changes the path.
fn is_plain(path: &str) -> bool {
    !path.bytes().any(|byte| matches!(byte, b'%' | b'\\' | b';' | b'?' | b'#' | 0))
        && !path.as_bytes().windows(2).any(|pair| pair == b"//" || pair == b"/.")
}

/// Decodes the escapes of the bytes that `is_decoded` accepts.
fn decode(path: &str, is_decoded: impl Fn(u8) -> bool) -> String {
    let (mut rest, mut decoded) = (path.as_bytes(), Vec::with_capacity(path.len()));
    while let Some(&first) = rest.first() {
        let escape = rest.get(..3).filter(|it| first == b'%' && it[1..].iter().all(u8::is_ascii_hexdigit));
        let escaped = escape.and_then(|it| percent_decode(it).next()).filter(|byte| is_decoded(*byte));
        decoded.push(escaped.unwrap_or(first));
        rest = &rest[if escaped.is_some() { 3 } else { 1 }..];
    }
    String::from_utf8_lossy(&decoded).into_owned()
}

fn merge_slashes(path: &str) -> String {
    let mut merged = String::with_capacity(path.len());
    for character in path.chars() {
        if character != '/' || !merged.ends_with('/') {
            merged.push(character);
        }
    }
    merged
}

/// RFC 3986, section 5.2.4.
fn resolve_dots(path: &str) -> String {
    let Some(path) = path.strip_prefix('/') else { return path.to_owned() };
    let mut kept = Vec::new();
    for segment in path.split('/') {
        match segment {
            "." => {}
            ".." => drop(kept.pop()),
            _ => kept.push(segment),
        }
    }
    kept.extend(matches!(path.rsplit('/').next(), Some("." | "..")).then_some(""));
    format!("/{}", kept.join("/"))
}

/// Servlet containers read `/admin;v=1/users` as `/admin/users`.
fn drop_parameters(path: &str) -> String {
    let names = path.split('/').map(|segment| segment.split(';').next().unwrap_or_default());
    Vec::from_iter(names).join("/")
}

/// A URL parser reads `//host/admin` and `http://host/admin` as `/admin`.
fn drop_authority(path: &str) -> String {
    let Some((_, rest)) = path.split_once("//").filter(|(scheme, _)| !scheme.contains('/')) else {
        return path.to_owned();
    };
    format!("/{}", rest.trim_start_matches('/').split_once('/').map_or("", |(_host, path)| path))
}
