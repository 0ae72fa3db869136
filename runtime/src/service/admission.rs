//! Applies a caller's [`Access`] to each call: refuses it, audits it, or counts it against a rate limit.

use crate::{
    call::{Caller, Failure, Method, Reason},
    events::MeshEvent,
    policy::in_force::Callers,
    service::{
        CallScope, ServiceCore, authorize,
        rights::{Access, AgreedMethod},
    },
};

impl ServiceCore {
    /// Evaluates all policies for the method with this index.
    pub(super) fn access(&self, node: &Caller, guest: Option<&Caller>, method: usize) -> Access {
        self.methods.get(method).map_or(Access::DENIED, |it| self.access_to(Callers { node, guest }, it))
    }

    fn access_to(&self, callers: Callers<'_>, method: &Method) -> Access {
        let admits = |caller| self.policies.admits(caller, &self.name, method.name);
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
    /// Decides whether a call may be queued.
    ///
    /// # Errors
    /// A policy denies the call, or it exceeds a rate limit: *not executed*.
    #[inline]
    pub(super) fn admit(&self, AgreedMethod { number, access }: AgreedMethod) -> Result<(), Failure> {
        if access == Access::ALLOWED { Ok(()) } else { self.check(self.core.methods.get(number), access) }
    }

    #[cold]
    #[inline(never)]
    fn check(&self, method: Option<&Method>, access: Access) -> Result<(), Failure> {
        let Some(&Method { name, one_way, .. }) = method.filter(|_| access == Access::CHECKED) else {
            return Err(self.refuse(method.map_or("", |method| method.name)));
        };
        let ServiceCore { host, name: service, refusal_log, .. } = &*self.core;
        let (policy, mut callers) = (host.policy(), self.callers().each());
        if let Some((caller, denial)) = callers.find_map(|it| Some((it, policy.denial(it, service, name)?))) {
            host.events().emit_limited(refusal_log, || {
                let (service, method, caller) = (service.to_string(), name.to_owned(), caller.to_string());
                MeshEvent::CallAudited { service, method, caller, why: denial.rule() }
            });
        }
        // The sender of a one-way send would never learn that it was dropped.
        if one_way {
            return Ok(());
        }
        policy.take_token(self.callers(), service, name).inspect_err(|failure| {
            host.events().emit_limited(refusal_log, || {
                let why = failure.detail().to_owned();
                MeshEvent::CallLimited { service: service.to_string(), method: name.to_owned(), why }
            });
        })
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
        self.core.host.counters().refused_call();
        let core = &*self.core;
        core.host.events().emit_limited(&core.refusal_log, || MeshEvent::CallRefused {
            service: core.name.to_string(),
            method: method.to_owned(),
            caller: self.caller.to_string(),
            guest: self.guest.as_ref().map(ToString::to_string),
        });
        let refusal = authorize::refusal(&self.caller, self.guest.as_ref(), &core.name, method);
        let mut failure = Failure::not_executed(Reason::Refused, refusal);
        let denial = core.host.policy().any_denial(self.callers(), &core.name, method);
        if let Some(denial) = denial.filter(|denial| !denial.is_audited) {
            failure.add(&denial.rule());
        }
        failure
    }
}
