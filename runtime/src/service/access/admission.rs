//! Applies a caller's [`Access`] to each call: refuses it, audits it, or counts it against a rate limit.

use qmesh_transport::Role;

use crate::{
    call::{Caller, Failure, Labels, Method, Reason},
    events::{self, MeshEvent},
    policy::{
        COUNTED_KEY,
        in_force::{Callers, InForce},
    },
    service::{
        CallScope, Host, ServiceCore,
        access::{
            authorize,
            rights::{Access, AgreedMethod},
        },
    },
    time::rate_limit::RateLimit,
};

/// A call at the place that applies the policy to it: a service, a listener, or the sender of a one-way send.
pub(crate) struct Admission<'a> {
    host: &'a dyn Host,
    /// Limits the events.
    log: &'a RateLimit,
    callers: Callers<'a>,
    service: &'a str,
    method: &'a str,
}

impl ServiceCore {
    /// Evaluates all policies for the method with this index.
    pub(crate) fn access(&self, node: &Caller, guest: Option<&Caller>, method: usize) -> Access {
        let _running = self.enter_user_code(method);
        self.methods.get(method).map_or(Access::DENIED, |it| self.access_to(Callers { node, guest }, it))
    }

    /// The submethod that a call's arguments select, if any.
    #[inline]
    pub(crate) fn submethod(&self, method: usize, arguments: &[u8]) -> Option<usize> {
        let select = &self.described.as_ref()?.select_submethod.as_ref()?.0;
        Some(select(method, arguments)).filter(|selected| *selected != method)
    }

    fn access_to(&self, callers: Callers<'_>, method: &Method) -> Access {
        let admits =
            |caller| authorize::admits(self.host.tree(), &self.policies, caller, &self.name, method.name);
        if !(admits(callers.node) && callers.guest.is_none_or(admits)) {
            Access::DENIED
        } else if self.host.policy().checks_each_call(callers, &self.name, method.name) {
            Access::CHECKED
        } else {
            Access::ALLOWED
        }
    }
}

impl CallScope {
    /// Replaces a method with the submethod that a call's arguments select.
    #[inline]
    pub(crate) fn select(&self, method: AgreedMethod, arguments: &[u8]) -> AgreedMethod {
        self.core.submethod(method.number, arguments).map_or(method, |number| AgreedMethod {
            number,
            access: self.core.access(&self.caller, self.guest.as_ref(), number),
        })
    }

    /// Decides whether a call may be queued.
    ///
    /// # Errors
    /// A policy denies the call, or it exceeds a rate limit: *not executed*.
    #[inline]
    pub(crate) fn admit(
        &self,
        AgreedMethod { number, access }: AgreedMethod,
        labels: &Labels,
    ) -> Result<(), Failure> {
        if access == Access::ALLOWED {
            Ok(())
        } else {
            self.check(self.core.methods.get(number), access, labels)
        }
    }

    #[cold]
    #[inline(never)]
    fn check(&self, method: Option<&Method>, access: Access, labels: &Labels) -> Result<(), Failure> {
        let Some(&Method { name, one_way, .. }) = method.filter(|_| access == Access::CHECKED) else {
            return Err(self.refuse(method.map_or("", |method| method.name)));
        };
        // The sender's node applies the rate limit, because it would never learn of a send dropped here.
        let is_remote_send = one_way && self.replies.is_some() && self.caller.role() == Role::Node;
        if is_remote_send || self.was_counted(labels) {
            let call = self.admission(&self.core.name, name);
            call.audit(&call.host.policy());
            return Ok(());
        }
        self.admission(&self.core.name, name).count()
    }

    /// See [`COUNTED_KEY`].
    pub(crate) fn was_counted(&self, labels: &Labels) -> bool {
        labels.metadata().is_some_and(|metadata| metadata.get(COUNTED_KEY).is_some())
            && self.guest.is_none()
            && self.caller.role() == Role::Node
            && self.core.host.is_instance(&self.caller, &self.core.name)
    }

    pub(crate) fn admission<'a>(&'a self, service: &'a str, method: &'a str) -> Admission<'a> {
        let host = &self.core.host;
        let log = &self.core.refusal_log;
        Admission { host: &**host, log, callers: self.callers(), service, method }
    }

    const fn callers(&self) -> Callers<'_> {
        Callers { node: &self.caller, guest: self.guest.as_ref() }
    }

    /// Returns the failure for a call that the policies deny. Also counts the call and emits a rate-limited
    /// event.
    #[cold]
    pub(crate) fn refuse(&self, method: &str) -> Failure {
        if let Some(lockout) = self.core.host.lockout() {
            return lockout;
        }
        let core = &*self.core;
        self.admission(&core.name, method).report_refusal();
        let refusal = authorize::refusal(&self.caller, self.guest.as_ref(), &core.name, method);
        let mut failure = Failure::not_executed(Reason::Refused, refusal);
        let denial = core.host.policy().any_denial(self.callers(), &core.name, method);
        if let Some(denial) = denial.filter(|denial| !denial.is_audited) {
            failure.add(&denial.rule());
        }
        failure
    }
}

impl<'a> Admission<'a> {
    /// A call that does not reach a service of this node.
    pub(crate) fn at_node(
        host: &'a dyn Host,
        callers: Callers<'a>,
        service: &'a str,
        method: &'a str,
    ) -> Self {
        Self { host, log: &host.events().refused_calls, callers, service, method }
    }

    /// Audits a call that is allowed, and counts it against its rate limit.
    pub(crate) fn count(&self) -> Result<(), Failure> {
        let policy = self.host.policy();
        self.audit(&policy);
        self.take_token(&policy, None)
    }

    pub(crate) fn audit(&self, policy: &InForce) {
        let Self { host, log, callers, service, method } = *self;
        if let Some((caller, denial)) =
            callers.each().find_map(|it| Some((it, policy.denial(it, service, method)?)))
        {
            host.events().emit_limited(log, || {
                let (service, method, caller) = (service.to_owned(), method.to_owned(), caller.to_string());
                MeshEvent::CallAudited { service, method, caller, why: denial.rule() }
            });
        }
    }

    /// The line of the call's rate limit, if it has one.
    pub(crate) fn limit_line(&self, policy: &InForce) -> Option<usize> {
        policy.limit_line(self.callers, self.service, self.method)
    }

    /// `instance` names the node of the instance, unless it is this node.
    pub(crate) fn take_token(&self, policy: &InForce, instance: Option<&str>) -> Result<(), Failure> {
        let Self { host, log, callers, service, method } = *self;
        policy.take_token(callers, service, method, instance).inspect_err(|failure| {
            host.events().emit_limited(log, || {
                let why = failure.detail().to_owned();
                MeshEvent::CallLimited { service: service.to_owned(), method: method.to_owned(), why }
            });
        })
    }

    pub(crate) fn report_refusal(&self) {
        self.host.counters().refused_calls.increment();
        self.host.events().emit_limited(self.log, || MeshEvent::CallRefused {
            // An external client may have made these names up.
            service: events::why(self.service),
            method: events::why(self.method),
            caller: self.callers.node.to_string(),
            guest: self.callers.guest.map(ToString::to_string),
        });
    }
}
