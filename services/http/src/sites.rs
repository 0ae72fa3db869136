//! Keeps web pages of other sites from using a local port, and with it the node's identity.

use std::net::IpAddr;

use http::{
    HeaderValue, Method, Request,
    header::{HOST, ORIGIN, REFERER},
    uri::Authority,
};
use qmesh::{Failure, Reason};

use crate::problem::not_sent;

/// The host names that are trusted besides loopback and `.mesh`. `*` stands for all.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sites(pub(crate) Vec<String>);

impl Sites {
    /// `is_default_port` says whether browsers leave this port out of `Host`.
    pub(crate) fn check<B>(&self, request: &Request<B>, is_default_port: bool) -> Result<(), Failure> {
        let (headers, authority) = (request.headers(), authority(request));
        let (host, has_port) = split(authority);
        // In DNS rebinding, a site points its name at this port. Without the port, a name selects a virtual host.
        if (has_port || is_default_port) && host.parse::<IpAddr>().is_err() && !self.trusts(host) {
            return Err(refused(format!("the host `{host}`")));
        }
        let has = |name, value| headers.get(name).is_some_and(|found| found == value);
        let check_page = |url: &HeaderValue| {
            let url = url.to_str().unwrap_or_default();
            let (page, _) = split(url.split('/').nth(2).unwrap_or(url));
            let is_allowed = page.eq_ignore_ascii_case(host) || self.trusts(page);
            if is_allowed { Ok(()) } else { Err(refused(format!("pages of `{page}`"))) }
        };
        if let Some(origin) = headers.get(ORIGIN) {
            // A referrer policy hides the origin of a page's own forms. No page can set `Sec-Fetch-Site`.
            let is_own_form = origin == "null" && has("sec-fetch-site", "same-origin");
            return if is_own_form { Ok(()) } else { check_page(origin) };
        }
        // Images, scripts and frames have no `Origin`. Links pass, because logins return by them.
        let is_link = request.method() == Method::GET && has("sec-fetch-dest", "document");
        let is_foreign = has("sec-fetch-site", "cross-site") && !is_link;
        match headers.get(REFERER) {
            // Browsers send `Sec-Fetch-*` only to HTTPS and loopback. Without those, a link looks like a frame.
            Some(page) if is_foreign || !headers.contains_key("sec-fetch-site") => check_page(page),
            None if is_foreign && !self.trusts("") => Err(refused("pages of other sites")),
            _ => Ok(()),
        }
    }

    fn trusts(&self, host: &str) -> bool {
        let last_label = host.rsplit('.').next().unwrap_or_default();
        ["localhost", "mesh"].iter().any(|label| last_label.eq_ignore_ascii_case(label))
            || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
            || self.0.iter().any(|allowed| allowed == "*" || allowed.eq_ignore_ascii_case(host))
    }
}

/// The host and port that a request names.
pub(crate) fn authority<B>(request: &Request<B>) -> &str {
    let in_header = || request.headers().get(HOST)?.to_str().ok();
    request.uri().authority().map(Authority::as_str).or_else(in_header).unwrap_or_default()
}

/// Returns the host, without brackets or a final dot, and whether a port follows it.
pub(crate) fn split(authority: &str) -> (&str, bool) {
    let host = authority.rsplit_once(':').filter(|_| !authority.ends_with(']')).map(|(host, _port)| host);
    (host.unwrap_or(authority).trim_matches(['[', ']']).trim_end_matches('.'), host.is_some())
}

fn refused(whom: impl std::fmt::Display) -> Failure {
    not_sent(
        Reason::Refused,
        format!("this port acts as its node, and does not serve {whom}; allow the name with --allow-host"),
    )
}
