//! Sticky sessions: finds the session of a request, and sets the mesh's cookie.

mod faults;

use std::{fmt, net::IpAddr, str::FromStr};

use http::{
    HeaderMap, HeaderName, HeaderValue,
    header::{COOKIE, SET_COOKIE},
};
use qmesh::{NodeRef, raw::Affinity};
use serde::Deserialize;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

pub(crate) use self::faults::SessionFaults;

/// What keeps the requests of a session at one instance. A request without it is balanced.
///
/// Its text is `cookie`, `cookie:NAME`, `header:NAME` or `address`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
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

/// The session of one request.
#[derive(Default)]
pub(crate) struct Session {
    pub(crate) affinity: Option<Affinity>,
    /// Tells sessions apart, also at one instance.
    pub(crate) id: u64,
    /// The cookie that the response may have to set.
    cookie: Option<OwnCookie>,
}

struct OwnCookie {
    name: String,
    is_https: bool,
}

impl Sticky {
    pub(crate) fn read(&self, service: &str, headers: &HeaderMap, origin: Origin<'_>) -> Session {
        let id = match self {
            Self::OwnCookie => return Session::by_own_cookie(service, headers),
            Self::Cookie(name) => cookie(headers, name),
            Self::Header(name) => headers.get(name).map(HeaderValue::as_bytes),
            Self::Address => forwarded_for(headers),
        };
        let hash = id.filter(|id| !id.is_empty()).map(xxh3_64);
        let hash = hash.or_else(|| (*self == Self::Address).then(|| origin.hash()));
        Session { affinity: hash.map(Affinity::Hash), id: hash.unwrap_or_default(), cookie: None }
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

// === impl Origin, Session ===

impl Origin<'_> {
    /// Each host has its own loopback addresses.
    fn hash(self) -> u64 {
        let address = self.peer.map(|peer| peer.to_string()).unwrap_or_default();
        let host =
            if self.peer.is_none_or(|peer| peer.is_loopback()) { xxh3_64(self.node.as_bytes()) } else { 0 };
        xxh3_64_with_seed(address.as_bytes(), host)
    }
}

impl Session {
    /// The cookie holds `INSTANCE.ID`.
    fn by_own_cookie(service: &str, headers: &HeaderMap) -> Self {
        let name = format!("qmesh_{service}");
        let numbers = cookie(headers, &name).and_then(|value| {
            let (instance, id) = str::from_utf8(value).ok()?.split_once('.')?;
            u64::from_str_radix(instance, 16).ok().zip(u64::from_str_radix(id, 16).ok())
        });
        let is_https = headers.get("x-forwarded-proto").is_some_and(|it| it == "https");
        Self {
            affinity: numbers.map(|(instance, _)| Affinity::Instance(instance)),
            id: numbers.map_or(0, |(_, id)| id),
            cookie: Some(OwnCookie { name, is_https }),
        }
    }

    /// Sets the mesh's cookie, unless it names the instance already.
    pub(crate) fn keep_at(&self, instance: u64, node: &NodeRef, response: &mut HeaderMap) {
        let has_moved = self.affinity != Some(Affinity::Instance(instance));
        let Some(OwnCookie { name, is_https }) = self.cookie.as_ref().filter(|_| has_moved) else { return };
        // The cookie grants nothing, and the pages of other sites need it too. Browsers allow that only over HTTPS.
        let (site, id) = (if *is_https { "; Secure; SameSite=None" } else { "" }, node.random());
        if let Ok(cookie) = format!("{name}={instance:x}.{id:x}; Path=/; HttpOnly{site}").try_into() {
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
