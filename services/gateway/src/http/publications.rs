//! The hosts and path prefixes at which HTTP services are published.

use std::cmp::Reverse;

use http::{Request, uri::Authority};

use crate::http::origins;

/// The first segments of the gateway's own paths, apart from the names of services.
const OWN_SEGMENTS: [&str; 3] = ["qmesh", "graphql", "openapi.json"];

/// The published HTTP services, in order of precedence: hosts, and then prefixes from the longest.
#[derive(Clone, Debug, Default)]
pub(crate) struct Publications(Vec<Publication>);

/// An HTTP service, and where it is published.
#[derive(Clone, Debug)]
pub(crate) struct Publication {
    pub(crate) service: String,
    /// A prefix if it starts with a slash, and otherwise a host.
    pub(crate) place: String,
}

impl Publications {
    pub(crate) fn insert(&mut self, service: String, mut place: String) {
        if !place.starts_with('/') {
            place.make_ascii_lowercase();
        } else if place.len() > 1 && place.ends_with('/') {
            place.pop();
        }
        self.0.push(Publication { service, place });
        self.0.sort_by_key(|it| it.prefix().map(|prefix| Reverse(prefix.len())));
    }

    /// Rejects invalid names and places, and a place with two services.
    pub(crate) fn validate(&self) -> Result<(), String> {
        for publication @ Publication { service, place } in &self.0 {
            let is_taken = self.0.iter().any(|other| other.place == *place && other.service != *service);
            if let Some(why) =
                publication.mistake().or_else(|| is_taken.then_some("another service is there"))
            {
                return Err(format!("`{service}` cannot be published at `{place}`: {why}"));
            }
        }
        Ok(())
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn hosts(&self) -> impl Iterator<Item = String> {
        self.0.iter().filter(|it| it.prefix().is_none()).map(|it| it.place.clone())
    }

    pub(crate) fn find<B>(&self, request: &Request<B>) -> Option<&Publication> {
        let host = origins::host(origins::authority(request)).trim_end_matches('.');
        self.0.iter().find(|it| match it.prefix().map(|prefix| request.uri().path().strip_prefix(prefix)) {
            Some(rest) => rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/')),
            None => origins::host(&it.place).eq_ignore_ascii_case(host),
        })
    }
}

// === impl Publication ===

impl Publication {
    pub(crate) fn prefix(&self) -> Option<&str> {
        self.place.starts_with('/').then_some(&self.place)
    }

    fn mistake(&self) -> Option<&'static str> {
        let Self { service, place } = self;
        if !service.split('.').all(|segment| is_word(segment, "_")) {
            return Some("a service's name is made of letters, digits and `_`, in segments joined by `.`");
        }
        let Some(path) = place.strip_prefix('/') else {
            let is_ipv6 =
                place.ends_with(']') && place.starts_with('[') && place.parse::<Authority>().is_ok();
            let is_host = is_ipv6 || place.split('.').all(|label| is_word(label, "-_"));
            return (!is_host)
                .then_some("write a prefix such as /api, or a host without a port, such as shop.example");
        };
        let first = path.split('/').next().unwrap_or_default();
        // Such as `shop.Cart` or `grpc.health.v1.Health`.
        let names_contract =
            first.rsplit_once('.').is_some_and(|(_, last)| last.starts_with(char::is_uppercase));
        if path.is_empty()
            || OWN_SEGMENTS.contains(&first)
            || (names_contract && (first != service || first.starts_with("grpc.")))
        {
            return Some("that would hide the gateway's own paths; choose another prefix, or a host");
        }
        let is_plain = path.split('/').all(|segment| is_word(segment, "-._~") && !segment.ends_with('.'));
        (!is_plain).then_some("a prefix is made of letters, digits and `-._~`, as in /api/v1")
    }
}

fn is_word(text: &str, punctuation: &str) -> bool {
    !text.is_empty() && text.chars().all(|it| it.is_ascii_alphanumeric() || punctuation.contains(it))
}
