//! Sticky sessions: finds the session of a request, and sets the mesh's cookie.

use std::{fmt, net::IpAddr, str::FromStr};

use http::{
    HeaderMap, HeaderName, HeaderValue,
    header::{COOKIE, SET_COOKIE},
};
use qmesh::raw::Affinity;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// What keeps the requests of a session at one instance. A request without it is balanced.
///
/// Its text is `cookie`, `cookie:NAME`, `header:NAME` or `address`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
#[non_exhaustive]
pub enum Sticky {
    /// A cookie that the mesh sets to the instance of the first request. New instances take over no sessions.
    OwnCookie,
    /// The hash of the application's cookie with this name.
    Cookie(String),
    /// The hash of this header.
    Header(HeaderName),
    /// The hash of the client's IP address.
    Address,
}

/// The error for a string that is no [`Sticky`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("write cookie, cookie:NAME, header:NAME or address")]
#[non_exhaustive]
pub struct ParseStickyError;

/// Where a request has entered the mesh.
#[derive(Clone, Copy)]
pub(crate) struct Origin<'a> {
    pub(crate) node: &'a str,
    /// The other end of the connection.
    pub(crate) peer: Option<IpAddr>,
}

/// The mesh's cookie in one request.
pub(crate) struct OwnCookie {
    name: String,
    instance: Option<u64>,
    is_https: bool,
}

impl Sticky {
    /// Returns the session of a request, and the cookie that its response may have to set.
    pub(crate) fn read(
        &self,
        service: &str,
        headers: &HeaderMap,
        origin: Origin<'_>,
    ) -> (Option<Affinity>, Option<OwnCookie>) {
        let hash = |id: Option<&[u8]>| id.filter(|id| !id.is_empty()).map(|id| Affinity::Hash(xxh3_64(id)));
        match self {
            Self::OwnCookie => {
                let cookie = OwnCookie::of(service, headers);
                (cookie.instance.map(Affinity::Instance), Some(cookie))
            }
            Self::Cookie(name) => (hash(cookie(headers, name)), None),
            Self::Header(name) => (hash(headers.get(name).map(HeaderValue::as_bytes)), None),
            Self::Address => (hash(forwarded_for(headers)).or_else(|| Some(origin.affinity())), None),
        }
    }
}

impl FromStr for Sticky {
    type Err = ParseStickyError;

    fn from_str(text: &str) -> Result<Self, ParseStickyError> {
        // The names of cookies and of headers have the same grammar.
        let token = |name: &str| HeaderName::try_from(name).map_err(|_no_token| ParseStickyError);
        match text.split_once(':') {
            None if text == "cookie" => Ok(Self::OwnCookie),
            None if text == "address" => Ok(Self::Address),
            Some(("cookie", name)) => token(name).map(|_| Self::Cookie(name.to_owned())),
            Some(("header", name)) => token(name).map(Self::Header),
            _ => Err(ParseStickyError),
        }
    }
}

impl fmt::Display for Sticky {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OwnCookie => f.write_str("cookie"),
            Self::Cookie(name) => write!(f, "cookie:{name}"),
            Self::Header(name) => write!(f, "header:{name}"),
            Self::Address => f.write_str("address"),
        }
    }
}

impl TryFrom<String> for Sticky {
    type Error = ParseStickyError;

    fn try_from(text: String) -> Result<Self, ParseStickyError> {
        text.parse()
    }
}

impl From<Sticky> for String {
    fn from(sticky: Sticky) -> Self {
        sticky.to_string()
    }
}

// === impl Origin, OwnCookie ===

impl Origin<'_> {
    /// Each host has its own loopback addresses.
    fn affinity(self) -> Affinity {
        let address = self.peer.map(|peer| peer.to_string()).unwrap_or_default();
        let host =
            if self.peer.is_none_or(|peer| peer.is_loopback()) { xxh3_64(self.node.as_bytes()) } else { 0 };
        Affinity::Hash(xxh3_64_with_seed(address.as_bytes(), host))
    }
}

impl OwnCookie {
    fn of(service: &str, headers: &HeaderMap) -> Self {
        let name = format!("qmesh_{service}");
        let value = cookie(headers, &name).and_then(|value| str::from_utf8(value).ok());
        Self {
            instance: value.and_then(|value| u64::from_str_radix(value, 16).ok()),
            is_https: headers.get("x-forwarded-proto").is_some_and(|it| it == "https"),
            name,
        }
    }

    /// Sets the cookie, unless it names the instance already.
    pub(crate) fn update(self, instance: u64, response: &mut HeaderMap) {
        if self.instance == Some(instance) {
            return;
        }
        // The cookie grants nothing, and the pages of other sites need it too. Browsers allow that only over HTTPS.
        let site = if self.is_https { "; Secure; SameSite=None" } else { "" };
        if let Ok(cookie) = format!("{}={instance:016x}; Path=/; HttpOnly{site}", self.name).try_into() {
            response.append(SET_COOKIE, cookie);
        }
    }
}

fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a [u8]> {
    let mut pairs = headers.get_all(COOKIE).iter().flat_map(|it| it.as_bytes().split(|byte| *byte == b';'));
    pairs.find_map(|pair| pair.trim_ascii().strip_prefix(name.as_bytes())?.strip_prefix(b"="))
}

/// The client as the nearest proxy has seen it.
pub(crate) fn forwarded_for(headers: &HeaderMap) -> Option<&[u8]> {
    let last = headers.get_all("x-forwarded-for").iter().next_back()?;
    last.as_bytes().rsplit(|byte| *byte == b',').next().map(<[u8]>::trim_ascii)
}
