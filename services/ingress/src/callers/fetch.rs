//! Fetches an issuer's key set over HTTPS, from its URL or by OpenID Connect discovery.

use std::{fmt, io, net::IpAddr, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty, LengthLimitError, Limited};
use hyper::{
    Request, StatusCode, Uri,
    client::conn::http1,
    header::{ACCEPT, CONNECTION, HOST, USER_AGENT},
};
use hyper_util::rt::TokioIo;
use qmesh::{files, net::HttpProxy, outside::WebConnector};
use serde::Deserialize;
use serde_json::Value;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    time::timeout,
};

use super::{error::CallersError, rejection::Quoted};
use crate::roots::web_connector;

/// Timeout for fetching a key set, including discovery.
const FETCH_TIME_MAX: Duration = Duration::from_secs(5);
/// Maximum size of a key set or a discovery document. A larger one fails the fetch.
const DOCUMENT_BYTES_MAX: usize = 1 << 20;
/// The path of the discovery document, below the issuer's URL.
const DISCOVERY_PATH: &str = "/.well-known/openid-configuration";
const ALPN: &str = "http/1.1";

/// The location of a key set, and the means to reach it.
pub(super) struct Remote {
    url: Url,
    /// The issuer that the document must name, if `url` points to a discovery document.
    issuer: Option<String>,
    connector: WebConnector,
    proxy: Option<HttpProxy>,
}

/// An `https` URL, or an `http` URL on loopback.
pub(super) struct Url {
    uri: Uri,
    host: String,
    port: u16,
    is_tls: bool,
}

#[derive(Deserialize)]
struct Discovery {
    issuer: String,
    jwks_uri: String,
}

// === impl Remote ===

impl Remote {
    /// Locates the key set at `url`, or else by discovery at `issuer`. Trusts the PEM `authorities`, or else
    /// the system's root certificates.
    pub(super) fn new(
        url: Option<&str>,
        issuer: &str,
        authorities: Option<&str>,
        proxy: Option<HttpProxy>,
    ) -> Result<Self, CallersError> {
        let (url, issuer) = match url {
            Some(url) => (Url::parse(url).map_err(|why| format!("the URL of the key set {why}")), None),
            None => {
                let url = Url::parse(&format!("{}{DISCOVERY_PATH}", issuer.trim_end_matches('/')));
                let explain = |why| format!("the keys cannot be discovered, because the issuer {why}");
                (url.map_err(explain), Some(issuer.to_owned()))
            }
        };
        let url = url.map_err(CallersError)?;
        let connector = web_connector(authorities, ALPN)
            .map_err(|why| CallersError(format!("the CA certificates for the issuer are invalid: {why}")))?;
        Ok(Self { url, issuer, connector, proxy })
    }

    /// The configured URL, with its query.
    pub(super) fn location(&self) -> String {
        self.url.uri.to_string()
    }

    /// Returns the text of the key set.
    pub(super) async fn fetch(&self) -> io::Result<String> {
        let fetch = async {
            let document = self.get(&self.url).await?;
            let Some(issuer) = &self.issuer else { return Ok(document) };
            let url = key_set_url(&document, issuer, self.url.is_tls).map_err(io::Error::other)?;
            self.get(&url).await.map_err(|error| io::Error::other(format!("{url}: {error}")))
        };
        let fetched = timeout(FETCH_TIME_MAX, Box::pin(fetch)).await;
        fetched.unwrap_or_else(|_elapsed| {
            Err(io::Error::other(format!("no response within {} s", FETCH_TIME_MAX.as_secs())))
        })
    }

    async fn get(&self, url: &Url) -> io::Result<String> {
        let Url { host, port, is_tls, .. } = url;
        if let Some(proxy) = self.proxy.as_ref().filter(|proxy| *is_tls && proxy.applies_to(host, *port)) {
            return exchange(self.connector.connect_through(proxy, host, *port).await?, url).await;
        }
        let stream = TcpStream::connect((host.as_str(), *port)).await?;
        if *is_tls {
            return exchange(self.connector.connect(host, stream).await?, url).await;
        }
        if !stream.peer_addr()?.ip().to_canonical().is_loopback() {
            return Err(io::Error::other(format!("{host} is not a loopback address; use https://")));
        }
        exchange(stream, url).await
    }
}

impl fmt::Display for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.url.fmt(f)
    }
}

/// Reads the key set's URL from a discovery document. `is_tls` is whether the document came over TLS.
pub(super) fn key_set_url(document: &str, issuer: &str, is_tls: bool) -> Result<Url, String> {
    let Ok(discovery) = serde_json::from_str::<Discovery>(document) else {
        return Err("this is not a discovery document with `issuer` and `jwks_uri`".to_owned());
    };
    if discovery.issuer != issuer {
        let found = Quoted::new(Some(&Value::from(discovery.issuer)));
        return Err(format!("the issuer calls itself {found}, not {issuer:?}; the two must match exactly"));
    }
    let url = Url::parse(&discovery.jwks_uri).map_err(|why| format!("its `jwks_uri` {why}"))?;
    // Do not let a remote issuer direct plaintext requests to ports of this host.
    if is_tls && !url.is_tls {
        return Err("its `jwks_uri` must start with https://".to_owned());
    }
    Ok(url)
}

/// Makes one request on a new connection, and returns the response body.
async fn exchange(stream: impl AsyncRead + AsyncWrite + Unpin, url: &Url) -> io::Result<String> {
    let request = Request::get(url.uri.path_and_query().map_or("/", |path| path.as_str()))
        .header(HOST, url.authority())
        .header(ACCEPT, "application/jwk-set+json, application/json")
        .header(USER_AGENT, concat!("qmesh/", env!("CARGO_PKG_VERSION")))
        .header(CONNECTION, "close")
        .body(Empty::<Bytes>::new())
        .map_err(io::Error::other)?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
    let response = async {
        let response = sender.send_request(request).await.map_err(io::Error::other)?;
        let status = response.status();
        if status != StatusCode::OK {
            let hint = if status.is_redirection() { "; redirects are not followed" } else { "" };
            return Err(io::Error::other(format!("the server responded with {status}{hint}")));
        }
        let body =
            Limited::new(response.into_body(), DOCUMENT_BYTES_MAX).collect().await.map_err(|error| {
                if error.is::<LengthLimitError>() {
                    io::Error::other(format!("the response has more than {DOCUMENT_BYTES_MAX} bytes"))
                } else {
                    io::Error::other(error)
                }
            })?;
        files::decode(&body.to_bytes())
    };
    // A failure of the connection also fails the response, so only that result matters.
    let drive = async move {
        drop(connection.await);
        std::future::pending().await
    };
    tokio::select! {
        biased;
        text = Box::pin(response) => text,
        never = Box::pin(drive) => never,
    }
}

// === impl Url ===

impl Url {
    /// The error completes a sentence about the URL. It does not quote the URL, which may hold a password.
    fn parse(text: &str) -> Result<Self, &'static str> {
        let invalid = "is not a URL such as https://login.example";
        let uri: Uri = text.parse().map_err(|_no_uri| invalid)?;
        let (Some(scheme @ ("https" | "http")), Some(authority)) = (uri.scheme_str(), uri.authority()) else {
            return Err(invalid);
        };
        if authority.as_str().contains('@') {
            return Err("must not have a user name or password");
        }
        let has_invalid_port = authority.port_u16().is_none() && authority.as_str() != authority.host();
        let (host, is_tls) = (authority.host().trim_matches(['[', ']']).to_owned(), scheme == "https");
        if host.is_empty() || has_invalid_port {
            return Err(invalid);
        }
        let is_loopback =
            host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        if !is_tls && !is_loopback {
            return Err("must start with https://, unless its host is a loopback address");
        }
        let port = authority.port_u16().unwrap_or(if is_tls { 443 } else { 80 });
        Ok(Self { uri, host, port, is_tls })
    }

    fn authority(&self) -> &str {
        self.uri.authority().map_or("", |authority| authority.as_str())
    }
}

/// Omits the query, which may hold a secret.
impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}{}", if self.is_tls { "https" } else { "http" }, self.authority(), self.uri.path())
    }
}
