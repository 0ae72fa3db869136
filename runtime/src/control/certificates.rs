//! Issues certificates for joining hosts and for renewals. A node that holds the root CA or an intermediate
//! CA issues them itself. Any other node forwards the request to such an issuer.
//!
//! Any member can claim to be an issuer and return an arbitrary response. Therefore only a valid certificate
//! is trusted, issuers are queried in random order, and a refusal never ends the search.

use std::{
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream};
use qmesh_transport::{
    AdmitError, CLOCK_SKEW, CertificateRefused, CertificateRequest, Certified, IdentityError, Issuer,
    JoinRequest, NodeId, PeerIdentity, Role,
};
use tokio::time::{Instant, timeout_at};

use crate::{
    call::{Caller, Failure, Reason},
    control::{
        query::{Answer, Query},
        questions,
    },
    events::MeshEvent,
    node::{
        NodeInner,
        issuers::{IssuerLink, known::IssuerInfo},
        peers::admissions::NoCertificate,
    },
    report::{CertificateReport, IssuerReport},
    task,
    wire::link::Link,
};

/// Maximum nodes to ask for one certificate. If all refuse, the most informative refusal is returned.
const ISSUERS_MAX: usize = 32;
/// Number of nodes queried concurrently to find the issuer of an invitation.
const CONCURRENT_QUERIES: usize = 4;
/// Timeout for one issuer's response.
const ISSUER_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for the whole search. A joining host waits for 15 s.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(12);

/// One issuer's response: a certificate or a refusal.
struct IssuerAnswer<'a> {
    link: &'a Link,
    answer: Result<String, Refusal>,
}

/// Obtains a certificate for a host that has no valid certificate.
pub(crate) async fn admit(
    node: &Arc<NodeInner>,
    request: &CertificateRequest,
) -> Result<String, NoCertificate> {
    let (query, local) = match request {
        CertificateRequest::New(request) => {
            let query = Query::Admit { request: request.encode() };
            (query, answer_admission(node, request.encode()).await)
        }
        // A host whose certificate has expired requests a replacement.
        CertificateRequest::Again(certificates) => {
            let query = Query::Return { certificates: certificates.clone() };
            (query, answer_return(node, certificates).await)
        }
    };
    let local = match extract_certificate(local) {
        Err(refusal) if refusal.ask_others => refusal,
        answer => return answer.map_err(Refusal::into_reason),
    };
    let search = Search { query, concurrency: CONCURRENT_QUERIES, host: None };
    let check = |certificate: &str| check(node, certificate, request);
    let others = search.run(node, &|_any| Some(0), &check).await;
    others.map_err(|others| {
        // If the local refusal only reports that this node has no CA, prefer another node's refusal.
        let refusal = if local.may_change { others.unwrap_or(local) } else { local.or(others) };
        refusal.into_reason()
    })
}

/// Obtains a new certificate for this node. Returns `None` if no suitable issuer is available.
pub(crate) async fn renew(node: &Arc<NodeInner>) -> Option<Result<String, String>> {
    let local = node.current_credentials();
    let (peer, request, is_near_end) =
        (local.peer_identity(), local.renewal_request(), local.is_near_end(node.date()));
    // Prefer the issuer of the current certificate, and use other issuers only when the certificate is about
    // to expire (`is_near_end`). Each further issuer is a risk, because revoking any of the issuing hosts
    // invalidates the certificate.
    let roots = root_ids(node);
    let is_root = |signer: NodeId| roots.contains(&signer);
    let rank = |issuing: &IssuerInfo| {
        let is_signer = Some(issuing.signer) == peer.signer()
            || is_root(issuing.signer) && peer.signer().is_some_and(is_root)
            || peer.signing_host() == Some(&issuing.name);
        if is_signer { Some(0) } else { is_near_end.then_some(1) }
    };
    let host = peer.signing_host().map(str::to_owned);
    let search = Search { query: Query::Renew, concurrency: 1, host };
    let result = search.run(node, &rank, &|certificate| check(node, certificate, &request)).await;
    match result {
        Ok(certificate) => Some(Ok(certificate)),
        Err(refusal) => refusal.map(|refusal| Err(refusal.why)),
    }
}

/// Requests an extension of this host's intermediate CA from the root CA. Returns `None` if no node with the
/// root CA is available.
pub(crate) async fn extend(node: &Arc<NodeInner>, certificate: String) -> Option<Result<String, String>> {
    let roots = root_ids(node);
    let rank = |issuing: &IssuerInfo| roots.contains(&issuing.signer).then_some(0);
    let search = Search { query: Query::Extend { certificate }, concurrency: 1, host: None };
    // Skip the check here, because the certificate is verified when it is stored.
    match search.run(node, &rank, &|_certificate| Ok(())).await {
        Ok(certificate) => Some(Ok(certificate)),
        Err(refusal) => refusal.map(|refusal| Err(refusal.why)),
    }
}

/// The key ids by which a node with the root CA may be known. A peer states its key id when the session
/// starts, so these include the roots that were replaced since.
fn root_ids(node: &NodeInner) -> Vec<NodeId> {
    [node.current_credentials().authority_ids(), node.revocations().authority_ids()].concat()
}

/// Handles a join request that a node forwards for a joining host.
pub(crate) async fn answer_admission(node: &Arc<NodeInner>, request: Vec<u8>) -> Answer {
    let Some(request) = JoinRequest::decode(&request) else {
        return Answer::Unknown("this is not a join request".to_owned());
    };
    issue(node, false, move |issuer| {
        issuer.admit(&request).map_err(|error| match error {
            AdmitError::Identity(error) => Refusal::of(error),
            AdmitError::Unknown => Refusal { may_change: false, ..Refusal::of(AdmitError::Unknown) },
            refused => Refusal::permanent(refused),
        })
    })
    .await
}

/// Handles a node's request to renew its own certificate.
pub(crate) async fn answer_renewal(node: &Arc<NodeInner>, peer: PeerIdentity) -> Answer {
    let now = node.date();
    issue(node, true, move |issuer| {
        if issuer.renews(&peer, now) {
            return issuer.renew(&peer).map_err(Refusal::of);
        }
        Err(Refusal::of("the current certificate was issued by another authority, which must renew it"))
    })
    .await
}

/// Handles a request that a node forwards for a client, or for another node whose certificate has expired.
pub(crate) async fn answer_return(node: &Arc<NodeInner>, certificates: &[Vec<u8>]) -> Answer {
    let own = node.current_credentials();
    let mut verdict = own.verify_returning(certificates, node.date());
    if let Err(CertificateRefused::NotYetValid { not_before, .. }) = verdict {
        let issued_at = UNIX_EPOCH + Duration::from_secs(not_before.as_secs()) + CLOCK_SKEW;
        match own.verify_chain(certificates, issued_at) {
            Ok(owner) => match renewable_by_record(node, owner).await {
                Ok(peer) => verdict = peer.map_or(verdict, Ok),
                Err(error) => return Refusal::of(error).into(),
            },
            revoked @ Err(CertificateRefused::Revoked) => verdict = revoked,
            Err(_) => {}
        }
    }
    match verdict {
        Ok(peer) => answer_renewal(node, peer).await,
        Err(refused) => {
            // Another issuer may have the certificate's record.
            let ask_others = matches!(refused, CertificateRefused::NotYetValid { .. });
            Refusal { ask_others, ..Refusal::permanent(format!("the mesh refused this host: {refused}")) }
                .into()
        }
    }
}

/// Returns the identity that the record of this node's CA allows it to renew, for the owner of an authentic
/// certificate that is not valid yet.
async fn renewable_by_record(
    node: &NodeInner,
    owner: PeerIdentity,
) -> Result<Option<PeerIdentity>, IdentityError> {
    let Some(issuer) = node.issuer().cloned() else { return Ok(None) };
    let (own, now) = (node.current_credentials(), node.date());
    let look_up = move || {
        // A renewal replaces the record. If its response was lost, or a concurrent request came first, the
        // recorded certificate is not the one presented, and takes its place.
        let Some(chain) = issuer.authority().recorded_chain(owner.certificate())? else { return Ok(None) };
        let date = chain.start.map_or(now, |start| start.max(now));
        let recorded = own.verify_returning(&chain.certificates, date);
        Ok(recorded.ok().filter(|recorded| recorded.role() == owner.role()))
    };
    task::offload(look_up).await.unwrap_or(Ok(None))
}

/// Handles a control client's request to renew its own certificate.
pub(crate) async fn answer_client(node: &Arc<NodeInner>, client: &Caller, chain: Vec<Vec<u8>>) -> Answer {
    let proven = client.identity().map(|identity| &identity.certificate()[..]);
    if proven.is_none() || proven != chain.first().map(Vec::as_slice) {
        return Refusal::permanent("a client renews only the certificate of its session").into();
    }
    match admit(node, &CertificateRequest::Again(chain)).await {
        Ok(certificate) => Answer::Certificate(certificate),
        Err(NoCertificate { why, may_change }) => Refusal { why, ask_others: false, may_change }.into(),
    }
}

/// Reports the node's root CAs, and the records of its own CA.
pub(crate) async fn report(node: &NodeInner) -> Answer {
    let failed = |why: String| Answer::Failed(Failure::not_executed(Reason::Protocol, why));
    let issuer = node.issuer().cloned();
    let read = move || issuer.map(|issuer| IssuerReport::of(&issuer.authority().current())).transpose();
    let issuer = match task::offload(read).await {
        Some(Ok(issuer)) => issuer,
        Some(Err(error)) => return failed(error.to_string()),
        None => return failed("the node is stopping".to_owned()),
    };
    let own = node.current_credentials();
    let authority = own.peer_identity().authority().map(|id| id.to_string());
    let trusted = own.authority_ids().iter().map(ToString::to_string).collect();
    let spare_record_bytes = node.gopher_map().spare_record_bytes();
    Answer::Certificates(Box::new(CertificateReport { authority, trusted, issuer, spare_record_bytes }))
}

/// Handles a node's request to extend its host's intermediate CA.
pub(crate) async fn answer_extension(
    node: &Arc<NodeInner>,
    peer: PeerIdentity,
    certificate: String,
) -> Answer {
    if peer.role() != Role::Node {
        return Refusal::permanent("only nodes may extend an intermediate CA").into();
    }
    let now = node.date();
    let Some(issuer) = node.issuer().cloned() else { return no_issuer().into() };
    let extended = task::offload(move || issuer.authority().current().extend(&certificate, peer.name(), now));
    match extended.await {
        Some(Ok(certificate)) => Answer::Certificate(certificate),
        Some(Err(error)) => Refusal::of(error).into(),
        None => no_issuer().into(),
    }
}

/// Issues a certificate, if this node has a CA.
async fn issue(
    node: &Arc<NodeInner>,
    is_renewal: bool,
    sign: impl FnOnce(&Issuer) -> Result<Certified, Refusal> + Send + 'static,
) -> Answer {
    let Some(issuer) = node.issuer().cloned() else { return no_issuer().into() };
    match task::offload(move || sign(&issuer)).await.unwrap_or_else(|| Err(no_issuer())) {
        Ok(certified) => Answer::Certificate(report_issued(node, certified, is_renewal)),
        Err(refusal) => refusal.into(),
    }
}

/// Emits the event for an issued certificate, and returns the certificate.
fn report_issued(node: &NodeInner, certified: Certified, is_renewal: bool) -> String {
    let Certified { name, role, certificate, .. } = certified;
    let event = || MeshEvent::CertificateIssued { owner: format!("{role}/{name}"), renewed: is_renewal };
    node.events().emit_limited(&node.events().certificates, event);
    certificate
}

/// A search for a node that will issue a certificate.
struct Search {
    query: Query,
    /// Number of nodes queried concurrently.
    concurrency: usize,
    /// The host name of the most likely issuer, if known.
    host: Option<String>,
}

impl Search {
    /// Queries the ranked nodes, lowest rank first, until one returns a certificate that passes the check.
    /// The error is the most informative refusal, if any.
    async fn run(
        &self,
        node: &NodeInner,
        rank: &(dyn Fn(&IssuerInfo) -> Option<u8> + Sync),
        check: &(dyn Fn(&str) -> Result<(), String> + Sync),
    ) -> Result<String, Option<Refusal>> {
        let is_candidate = |issuing: &IssuerInfo| rank(issuing).is_some();
        let mut issuers = node.issuer_links();
        if !issuers.iter().any(|issuer| is_candidate(&issuer.issuing)) {
            node.connect_known_issuers(is_candidate).await;
            issuers = node.issuer_links();
        }
        if !issuers.iter().any(|issuer| is_candidate(&issuer.issuing)) {
            node.search_for_issuers(self.host.as_deref(), self.concurrency).await;
            issuers = node.issuer_links();
        }
        let ranked = issuers
            .iter()
            .filter_map(|IssuerLink { link, issuing }| Some((rank(issuing)?, node.random().next(), link)));
        let mut ranked: Vec<_> = ranked.collect();
        ranked.sort_by_key(|(rank, tiebreak, _link)| (*rank, *tiebreak));
        let ranked = ranked.into_iter().take(ISSUERS_MAX);
        let requests: Vec<BoxFuture<'_, _>> =
            ranked.map(|(_, _, link)| query_issuer(link, &self.query).boxed()).collect();
        let mut answers = stream::iter(requests).buffer_unordered(self.concurrency);
        let (end, mut refused) = (Instant::now() + SEARCH_TIMEOUT, None::<Refusal>);
        while let Ok(Some(IssuerAnswer { link, answer })) = timeout_at(end, answers.next()).await {
            let of = |why: String| Refusal::of(format!("{}: {why}", link.session().peer().name()));
            match answer.and_then(|certificate| check(&certificate).map(|()| certificate).map_err(of)) {
                Ok(certificate) => return Ok(certificate),
                Err(refusal) => refused = Some(refusal.or(refused)),
            }
        }
        Err(refused)
    }
}

async fn query_issuer<'a>(link: &'a Link, query: &Query) -> IssuerAnswer<'a> {
    let answer = questions::ask_on(link, query, Instant::now() + ISSUER_TIMEOUT).await;
    let answer = answer.map_err(|failure| Refusal::of(failure.at(link.session().peer().name())));
    let answer = answer.and_then(|answer| Answer::from_json(&answer).map_err(Refusal::of));
    IssuerAnswer { link, answer: answer.and_then(extract_certificate) }
}

/// Verifies a certificate that another node returned for this request.
fn check(node: &NodeInner, certificate: &str, request: &CertificateRequest) -> Result<(), String> {
    let checked = node.current_credentials().check_issued(certificate, request, node.date());
    checked.map_err(|error| error.to_string())
}

/// Extracts the certificate from a response.
fn extract_certificate(answer: Answer) -> Result<String, Refusal> {
    match answer {
        Answer::Certificate(certificate) => Ok(certificate),
        Answer::NoCertificate { why, ask_others, may_change } => Err(Refusal { why, ask_others, may_change }),
        other => Err(Refusal::of(format!("an unexpected answer: {other:?}"))),
    }
}

/// The reason why a node did not issue a certificate.
#[derive(Debug)]
struct Refusal {
    why: String,
    /// Whether another node may be able to issue the certificate.
    ask_others: bool,
    /// Whether a retry may succeed.
    may_change: bool,
}

fn no_issuer() -> Refusal {
    Refusal::of(
        "no node that can issue certificates is in the mesh now: start one whose data directory holds the \
         authority, and ask again",
    )
}

// === impl Refusal ===

impl Refusal {
    /// A refusal that may not apply at another node, or at this node later.
    fn of(problem: impl std::fmt::Display) -> Self {
        Self { why: problem.to_string(), ask_others: true, may_change: true }
    }

    /// A final refusal, which any other node would repeat.
    fn permanent(why: impl std::fmt::Display) -> Self {
        Self { why: why.to_string(), ask_others: false, may_change: false }
    }

    /// Returns the more informative of two refusals. A final refusal (`ask_others` is false) is the most
    /// informative, followed by a refusal that a retry cannot change. Unless the result is final, the result
    /// is retryable if either refusal is retryable.
    fn or(self, other: Option<Self>) -> Self {
        let Some(other) = other else { return self };
        // A lower value means a more informative refusal.
        let vagueness = |refusal: &Self| (refusal.ask_others, refusal.may_change);
        let may_change = self.may_change || other.may_change;
        let first = if vagueness(&other) < vagueness(&self) { other } else { self };
        Self { may_change: may_change && first.ask_others, ..first }
    }

    fn into_reason(self) -> NoCertificate {
        NoCertificate { why: self.why, may_change: self.may_change }
    }
}

impl From<Refusal> for Answer {
    fn from(Refusal { why, ask_others, may_change }: Refusal) -> Self {
        Self::NoCertificate { why, ask_others, may_change }
    }
}
