//! Passes the requests for hosts outside the mesh through a proxy, since `no_proxy` cannot say "all but `.mesh`".

use std::{collections::BTreeMap, fmt, sync::Arc};

use http::{Request, Response, StatusCode, Uri, request::Parts};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use qmesh::{Failure, NodeRef, Outcome, Reason};
use tokio::io::copy_bidirectional;

use crate::{
    body::Body, client::normalize, dialer::Dialer, headers, problem::not_sent, upgrade, upstream::Upstream,
    url::ServerUrl,
};

/// Maximum other hosts whose idle connections a proxy keeps. Beyond it, all are closed.
const OTHER_HOSTS_MAX: usize = 256;

pub(crate) struct OtherHosts {
    pub(crate) node: NodeRef,
    /// By host and port.
    upstreams: Mutex<BTreeMap<String, Arc<Upstream>>>,
}

impl OtherHosts {
    pub(crate) fn new(node: NodeRef) -> Self {
        Self { node, upstreams: Mutex::default() }
    }

    /// Sends a request whose URI is absolute.
    pub(crate) async fn send(&self, mut head: Parts, mut body: Body) -> Result<Response<Body>, Failure> {
        if head.uri.scheme_str() != Some("http") {
            return Err(not_sent(Reason::BadArguments, "use CONNECT for any scheme other than http://"));
        }
        let (upstream, is_upgrade) =
            (self.upstream(url_of(&head.uri)?), headers::asks_for_upgrade(&head.headers));
        normalize(&mut head, is_upgrade)?;
        let after_upgrade = is_upgrade.then(|| std::mem::take(&mut body));
        let mut response = upstream.send(Request::from_parts(head, body)).await?;
        let sent = after_upgrade.filter(|_| response.status() == StatusCode::SWITCHING_PROTOCOLS);
        headers::keep_end_to_end(response.headers_mut(), sent.is_some());
        if let Some(sent) = sent {
            *response.body_mut() =
                upgrade::join_server(self.node.clone(), hyper::upgrade::on(&mut response), sent);
        }
        Ok(response)
    }

    /// Answers a `CONNECT`, and then carries bytes until either end closes or the node stops.
    pub(crate) async fn tunnel(&self, request: Request<Incoming>) -> Result<Response<Body>, Failure> {
        let url = url_of(request.uri())?;
        let mut server = Dialer::distant(url.clone()).connect().await.map_err(|why| {
            Failure::new(
                Outcome::NotExecuted,
                Reason::Unavailable,
                format!("cannot connect to {}: {why}", url.host()),
            )
        })?;
        self.node.spawn_named("http/upgrades", async move {
            // The upgrade fails only if the client has disconnected.
            let Ok(client) = hyper::upgrade::on(request).await else { return };
            if let Err(error) = copy_bidirectional(&mut TokioIo::new(client), &mut server).await {
                tracing::debug!(target: "qmesh::http", %error, "a connection to another host has failed");
            }
        });
        Ok(Response::default())
    }

    fn upstream(&self, url: ServerUrl) -> Arc<Upstream> {
        let (mut upstreams, key) = (self.upstreams.lock(), url.to_string());
        if upstreams.len() >= OTHER_HOSTS_MAX && !upstreams.contains_key(&key) {
            upstreams.clear();
        }
        let new = || Arc::new(Upstream::new(Dialer::distant(url), self.node.task_group("http/other-hosts")));
        Arc::clone(upstreams.entry(key).or_insert_with(new))
    }
}

fn url_of(uri: &Uri) -> Result<ServerUrl, Failure> {
    let authority = uri.authority().and_then(|it| it.as_str().rsplit('@').next()).unwrap_or_default();
    format!("http://{authority}")
        .parse()
        .map_err(|_no_url| not_sent(Reason::BadArguments, "the host is invalid"))
}

impl fmt::Debug for OtherHosts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OtherHosts").finish_non_exhaustive()
    }
}
