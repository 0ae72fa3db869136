//! Maps between HTTP headers and call metadata.

use std::sync::{Arc, OnceLock};

use http::{HeaderMap, HeaderName, HeaderValue};
use qmesh_ingress::headers::is_metadata;

/// The trailers that arrive with the end of a response stream.
#[derive(Clone, Debug, Default)]
pub(crate) struct LateTrailers(Arc<OnceLock<HeaderMap>>);

impl LateTrailers {
    pub(crate) fn set(&self, entries: &[(String, String)]) {
        let mut trailers = HeaderMap::new();
        add_to(&mut trailers, "", entries);
        self.0.get_or_init(|| trailers);
    }

    pub(crate) fn get(&self) -> Option<&HeaderMap> {
        self.0.get().filter(|trailers| !trailers.is_empty())
    }
}

/// Adds trailers to a JSON object or null, as a list of values for each name.
pub(crate) fn add_to_json(object: &mut serde_json::Value, trailers: &HeaderMap) {
    for (name, value) in trailers {
        let value = String::from_utf8_lossy(value.as_bytes());
        match &mut object[name.as_str()] {
            serde_json::Value::Array(values) => values.push(value.into()),
            absent => *absent = serde_json::json!([value]),
        }
    }
}

/// Returns a header's value, if it is UTF-8. Repeated values are joined with commas.
pub(crate) fn text_of(headers: &HeaderMap, name: &HeaderName) -> Option<String> {
    let mut text = String::new();
    for (index, value) in headers.get_all(name).iter().enumerate() {
        text.push_str(if index == 0 { "" } else { "," });
        text.push_str(str::from_utf8(value.as_bytes()).ok()?);
    }
    Some(text)
}

/// Adds a service's response metadata to `headers`, with `prefix` before each name.
pub(crate) fn add_to(headers: &mut HeaderMap, prefix: &str, entries: &[(String, String)]) {
    for (name, value) in entries.iter().filter(|(name, _)| is_metadata(name)) {
        // The service's node has validated the name and value. Invalid entries from a faulty node are
        // dropped.
        if let (Ok(name), Ok(value)) =
            (HeaderName::try_from(format!("{prefix}{name}")), HeaderValue::from_bytes(value.as_bytes()))
        {
            let _full = headers.try_append(name, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_metadata_need_not_be_ascii() {
        let mut headers = HeaderMap::new();
        add_to(&mut headers, "", &[("city".to_owned(), "Zürich".to_owned())]);
        assert_eq!(text_of(&headers, &HeaderName::from_static("city")).unwrap(), "Zürich");
    }
}
