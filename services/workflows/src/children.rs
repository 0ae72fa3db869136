//! Starts a child with a call, and waits for the report that the child sends through its outbox.

use qmesh::{Code, Status, durable::StoredCall};

use crate::{
    attempts::Policy,
    contract::{RunInfo, RunStatus},
    inbox::Source,
    journal::Outcome,
    operation::{Operation, Resumed, Scope},
    resumption::NOT_STARTED,
    value,
    waits::Expected,
};

/// Maximum children of one name that an instance starts at once, so that a large fan-out does not time out.
const STARTS_MAX: usize = 256;

/// The id and the start of a child whose first id belongs to another run.
pub(crate) type Fallback<'a> = &'a (dyn Fn() -> Result<(String, StoredCall), String> + Sync);

impl Operation<'_> {
    pub(crate) async fn child(self, scope: &Scope, fallback: Option<Fallback<'_>>) -> Outcome {
        if self.read(|entry| entry.call.is_some()) {
            let started = Box::pin(self.start_child(scope, fallback)).await;
            match started.error() {
                Some(why) if self.read(|entry| entry.child.as_ref().is_some_and(|it| it.is_resumed)) => {
                    let advice = format!("to repeat all of it, resume from number {}", self.number);
                    return self.child_failed(scope, "did not resume", &format!("{why}; {advice}"));
                }
                Some(why) => return self.child_failed(scope, NOT_STARTED, why),
                None => {}
            }
            self.update(|entry| {
                (entry.call, entry.unknown_since, entry.failures, entry.error) = Default::default()
            });
            self.execution.inner.lock().failing.remove(&self.number);
        }
        let (expected, uncancelled) =
            (Expected { source: Source::Child(self.id()), fits: value::Fits::ANY }, Scope::default());
        let report = loop {
            let is_cancelled = self.read(|entry| entry.child.as_ref().is_none_or(|it| it.is_cancelled));
            if let Resumed::Message(report) =
                self.wait(Some(&expected), if is_cancelled { &uncancelled } else { scope }).await
            {
                break report;
            }
            self.update(|entry| entry.child.iter_mut().for_each(|child| child.is_cancelled = true));
            self.execution.inner.lock().cancelled_children.push(self.number);
        };
        match value::decode(&report) {
            Ok(RunInfo { status: RunStatus::Completed, output, .. }) => {
                Outcome::Value(value::encode_own(&output))
            }
            Ok(RunInfo { detail, .. }) => self.child_failed(scope, "did not complete", &detail),
            Err(why) => self.child_failed(scope, "sent an unreadable result", &why),
        }
    }

    async fn start_child(self, scope: &Scope, fallback: Option<Fallback<'_>>) -> Outcome {
        let policy = Policy { concurrency: Some(STARTS_MAX), ..Policy::DEFAULT };
        let started = self.call(scope, &policy).await;
        let is_taken = matches!(&started, Outcome::Response(response) if response.error.is_some()
            && value::decode::<Status>(&response.body).is_ok_and(|status| status.code == Code::AlreadyExists));
        let Some(fallback) = fallback.filter(|_| is_taken && self.read(|entry| entry.rejections == 0)) else {
            return started;
        };
        let (id, call) = match fallback() {
            Ok(start) => start,
            Err(why) => return Outcome::Stopped(why.into()),
        };
        self.update(|entry| {
            (entry.call, entry.unknown_since, entry.rejections) = (Some(call.into()), None, 1);
            entry.child.iter_mut().for_each(|child| child.id.clone_from(&id));
        });
        self.call(scope, &policy).await
    }

    fn child_failed(self, scope: &Scope, what: &str, why: &str) -> Outcome {
        if scope.cancelled.is_cancelled() {
            return Outcome::cancelled();
        }
        Outcome::Stopped(self.read(|entry| format!("{entry} {what}: {why}")).into())
    }
}
