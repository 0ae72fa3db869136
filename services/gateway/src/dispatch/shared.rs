//! The state of one gateway, and the checks that every protocol makes against it.

use std::io;

use qmesh::{
    Caller, Code, Failure, NodeRef, Outcome, Reason,
    identity::Role,
    limit::{Limit, Limiter},
    server::Decision,
};
use qmesh_ingress::{Callers, Following, Lapsed, Named, Unnamed, Validity, admission, replicas};
use qmesh_schema::Method;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::dispatch::{
    access::{ANONYMOUS, Access, CHECK_EVERY, Peer, RequestAuth, bearer},
    catalog::{Catalog, Service},
    counters::{CallSlot, Counters, Reservation, Slot},
    limits::{CONNECTIONS_MIN, Limits},
    memory::Memory,
    status::Status,
};

/// Memory reserved for each streaming call while it is open: its tasks and its channel.
const STREAM_OVERHEAD_BYTES: usize = 24 << 10;
/// The limit on calls divided by this number is a reserve beyond it, for routes with fewer calls than that.
const RESERVE_DIVISOR: usize = 8;

/// The state of one gateway.
pub(crate) struct Shared {
    pub(crate) node: NodeRef,
    /// The authentication settings, which map each client to a caller name.
    pub(crate) callers: Callers,
    pub(crate) _following: Following,
    pub(crate) access: Access,
    pub(crate) catalog: Catalog,
    pub(crate) limits: Limits,
    pub(crate) counters: Counters,
    pub(crate) memory: Memory,
    /// Cancelled when the node starts draining.
    pub(crate) drain_started: CancellationToken,
    /// Cancelled when the drain timeout has passed.
    pub(crate) streams_aborted: CancellationToken,
    /// Cancelled when the port is closed.
    pub(crate) closed: CancellationToken,
    /// Cancelled when the session on standard input has ended.
    pub(crate) input_ended: CancellationToken,
}

impl Shared {
    /// Resolves when the node starts draining. The node then waits for all requests and WebSockets, so those
    /// that could run forever must stop. Cancel safe.
    pub(crate) async fn draining(&self) {
        self.drain_started.cancelled().await;
    }

    /// Whether load balancers should send requests here.
    pub(crate) fn is_ready(&self) -> bool {
        !self.drain_started.is_cancelled() && !self.node.is_drained() && !self.node.is_locked_out()
    }

    /// Authenticates a caller. Uses the first of these that is present: the peer's certificate, the `token`
    /// argument, the bearer token in `auth`, or the rule for callers without credentials. May wait for the
    /// keys of a JWT's issuer. Cancel safe.
    ///
    /// # Errors
    /// Authentication failed.
    pub(crate) async fn authenticate(
        &self,
        auth: &RequestAuth,
        token: Option<&str>,
    ) -> Result<Named, Status> {
        let (certificate, token) =
            (auth.peer.certificate.as_ref(), token.or_else(|| bearer(auth.authorization.as_ref()?)));
        let named = self.callers.authenticate(certificate, token).await;
        self.admit(&auth.peer, named).inspect_err(|_| self.counters.count_refused_request())
    }

    /// Like [`authenticate`](Self::authenticate), for a peer that sends no token.
    ///
    /// # Errors
    /// Authentication failed. The failure is not counted.
    pub(crate) fn identify(&self, peer: &Peer) -> Result<Named, Status> {
        self.admit(peer, self.callers.name(peer.certificate.as_ref(), None))
    }

    fn admit(&self, peer: &Peer, named: Result<Named, Unnamed>) -> Result<Named, Status> {
        let named = named.and_then(|named| {
            // With `trusts_loopback`, the anonymous caller has all permissions, so reject it from other
            // hosts.
            let is_remote_anonymous =
                self.access.trusts_loopback && is_anonymous(&named.caller) && !peer.is_on_loopback;
            if is_remote_anonymous { Err(Unnamed::NoProof) } else { Ok(named) }
        });
        let named = named.map_err(|why| match why {
            Unnamed::NoProof => {
                Status::refusal(Code::Unauthenticated, format!("{why}; send `Authorization: Bearer TOKEN`"))
            }
            Unnamed::KeysUnavailable => Status::refusal(Code::Unavailable, why.to_string()),
            _ => Status::refusal(Code::Unauthenticated, why.to_string()),
        })?;
        self.check_proof(&named.caller, &named.validity()).map(|()| named)
    }

    /// Returns the identity of callers without credentials, for a port that is configured to admit them as
    /// `name`.
    ///
    /// # Errors
    /// The name is not valid for this port.
    pub(crate) fn port_default_identity(
        &self,
        name: Option<&str>,
        is_loopback: bool,
    ) -> io::Result<Option<Named>> {
        let Some(name) = name else { return Ok(None) };
        let invalid = |why: String| io::Error::new(io::ErrorKind::InvalidInput, why);
        let callers = Callers::new().without_proof(name).map_err(|why| invalid(why.to_string()))?;
        let authenticated = callers.name(None, None).map_err(|why| invalid(why.to_string()))?;
        if self.access.trusts_loopback && is_anonymous(&authenticated.caller) && !is_loopback {
            return Err(invalid(
                "client/anonymous may call everything here, so it is allowed only on a loopback port: choose another name"
                    .into(),
            ));
        }
        Ok(Some(authenticated))
    }

    /// Whether the caller may call the method. The service checks its own policies later.
    pub(crate) fn allows(&self, caller: &Caller, service: &Service, method: &Method) -> bool {
        self.allows_named(caller, service.contract.name(), &method.name)
    }

    /// As [`allows`](Self::allows), for names that may not exist.
    pub(crate) fn allows_named(&self, caller: &Caller, service: &str, method: &str) -> bool {
        self.has_rule(caller, service, method) && self.node.decide(caller, service, method) == Decision::Allow
    }

    /// The error for a call that is not allowed. It says whose rules deny it.
    pub(crate) fn forbidden(&self, caller: &Caller, service: &str, method: &str) -> Status {
        let text = if self.has_rule(caller, service, method) {
            format!(
                "the mesh's policy or the rules of the gateway's node do not let {caller} call {service}/{method}"
            )
        } else {
            let hint = if replicas::is_restricted(service, method) { replicas::RESTRICTED_HINT } else { "" };
            format!("no rule of the gateway lets {caller} call {service}/{method}{hint}")
        };
        Status::refusal(Code::PermissionDenied, text)
    }

    /// Whether the gateway's own rules allow the call. The node's rules apply next.
    fn has_rule(&self, caller: &Caller, service: &str, method: &str) -> bool {
        match self.access.rules.as_slice() {
            _ if self.access.trusts_loopback && is_anonymous(caller) => true,
            _ if replicas::is_restricted(service, method)
                && !self.has_rule_naming(caller, service, method) =>
            {
                false
            }
            // Require the node to have rules. A node without rules allows every call, a default that is meant
            // only for members of the mesh.
            [] => self.node.has_rules(),
            sets => sets.iter().all(|rules| rules.decide(caller, service, method) == Decision::Allow),
        }
    }

    /// Whether a rule of the gateway or of its node names the method without a wildcard.
    pub(crate) fn has_rule_naming(&self, caller: &Caller, service: &str, method: &str) -> bool {
        self.access.rules.iter().any(|rules| rules.names_call(caller, service, method))
            || self.node.has_rule_naming(caller, service, method)
    }

    /// Whether the caller may publish a service under this name.
    pub(crate) fn may_publish(&self, caller: &Caller, service: &str) -> bool {
        (self.access.trusts_loopback && is_anonymous(caller))
            || self.access.publishing.decide(caller, service, "publish") == Decision::Allow
    }

    /// Checks that the rules allow the call.
    ///
    /// # Errors
    /// No rule allows the call.
    pub(crate) fn check_rules(&self, caller: &Caller, service: &str, method: &str) -> Result<(), Status> {
        if self.allows_named(caller, service, method) {
            return Ok(());
        }
        self.node.report_refusal(caller, service, method);
        Err(self.forbidden(caller, service, method))
    }

    /// Checks that the caller's proof of identity, a token or a certificate, is still valid.
    ///
    /// # Errors
    /// The caller's credentials have expired, or are revoked or withdrawn.
    pub(crate) fn check_proof(&self, caller: &Caller, validity: &Validity) -> Result<(), Status> {
        validity.check(&self.node, caller).map_err(|why| match why {
            Lapsed::LockedOut => Status {
                outcome: Some(Outcome::NotExecuted),
                ..Status::refusal(Code::Unavailable, why.to_string())
            },
            _ => Status::refusal(Code::Unauthenticated, why.to_string()),
        })
    }

    /// Fails early if a service has no endpoint. The node would wait for one until the call times out.
    pub(crate) fn check_offered(&self, service: &str) -> Result<(), Status> {
        if self.catalog.has_endpoint(service) {
            return Ok(());
        }
        // Record the missing service, so that `qmesh doctor` reports it.
        self.node.diagnostics().note_unserved(service);
        let text = self
            .catalog
            .why_unready(service)
            .unwrap_or_else(|| format!("no node serves {service} at present"));
        Err(Failure::new(Outcome::NotSent, Reason::NoEndpoint, text).into())
    }

    /// The limit on the connections of an HTTP port, each of which reserves `bytes`.
    pub(crate) fn connection_limiter(&self, bytes: usize) -> Limiter {
        self.port_limiter(self.memory.budget.connections_of(bytes))
    }

    /// The same for a port of another protocol.
    pub(crate) fn session_limiter(&self, bytes: usize) -> Limiter {
        self.port_limiter(admission::fitting_sessions(&self.node, bytes))
    }

    fn port_limiter(&self, fitting: usize) -> Limiter {
        let fitting = fitting.max(CONNECTIONS_MIN).min(self.limits.connections);
        let max = self.limits.chosen_connections().unwrap_or(fitting);
        self.node.limiter(Limit::GatewayConnections).with_default(max)
    }

    /// The limit on the requests of an HTTP/2 connection or a qtalk session.
    pub(crate) fn request_limiter(&self) -> Limiter {
        self.node.limiter(Limit::GatewayRequests).with_max(self.limits.requests_per_connection as usize)
    }

    /// Reports a limit, and returns the refusal.
    pub(crate) fn too_many(&self, what: &str, limit: Limit, max: usize) -> Status {
        self.node.limiter(limit).with_max(max).report();
        Status::overloaded(format!("the gateway has too many {what}"))
    }

    /// Counts a unary call against the limit. A route whose calls fill it, as long polls can, leaves a reserve to
    /// the other routes.
    pub(crate) fn reserve_call<'a>(
        &self,
        route: impl IntoIterator<Item = &'a str>,
    ) -> Result<CallSlot, Status> {
        let max = self.limits.calls;
        let reserve = max / RESERVE_DIVISOR;
        let route = self.counters.calls_by_route.of(route);
        let allowed = if route.current() < reserve { max.saturating_add(reserve) } else { max };
        let reserved = self.counters.calls.reserve(1, allowed).zip(route.reserve(1, usize::MAX));
        reserved.ok_or_else(|| self.too_many("calls in flight", Limit::GatewayCalls, max))
    }

    /// Counts a stream against the limit.
    pub(crate) fn count_stream(&self) -> Result<Reservation, Status> {
        let max = self.limits.streams;
        let reserved = self.counters.streams.reserve(1, max);
        reserved.ok_or_else(|| self.too_many("streams in flight", Limit::GatewayStreams, max))
    }

    /// Counts a stream against the limit, and against its caller's share of the memory budget.
    pub(crate) fn reserve_stream(&self, caller: &Caller) -> Result<Slot, Status> {
        let reserved = self.count_stream()?;
        Ok((reserved, self.memory.account(caller).lasting().reserve(STREAM_OVERHEAD_BYTES)?))
    }

    /// Resolves when a call's streams must be aborted: the caller is no longer authorized, or the drain has
    /// timed out. Cancel safe.
    pub(crate) async fn abort_reason(
        &self,
        caller: &Caller,
        validity: &Validity,
        service: &str,
        method: &str,
    ) -> Failure {
        while self.streams_aborted.run_until_cancelled(sleep(CHECK_EVERY)).await.is_some() {
            let checked = self.check_proof(caller, validity);
            if let Err(status) = checked.and_then(|()| self.check_rules(caller, service, method)) {
                return Failure::new(Outcome::Unknown, Reason::Refused, status.text);
            }
        }
        let text = "the gateway is stopping, and its time limit for open streams has passed";
        Failure::new(Outcome::Unknown, Reason::Unavailable, text)
    }

    /// Resolves when the caller's credentials lapse. Cancel safe.
    pub(crate) async fn auth_expiry(&self, authenticated: &Named) -> Status {
        loop {
            if let Err(status) = self.check_proof(&authenticated.caller, &authenticated.validity()) {
                return status;
            }
            sleep(CHECK_EVERY).await;
        }
    }
}

fn is_anonymous(caller: &Caller) -> bool {
    caller.name() == ANONYMOUS && caller.role() == Role::Client && caller.identity().is_none()
}
