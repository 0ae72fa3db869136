//! Undoes the work of a run, or of abandoned branches. It follows the journal, so a blocked run can be cancelled.

use crate::{
    attempts::Policy,
    execution::{End, Execution, mismatch},
    journal::{Abandoned, Kind, Outcome},
    operation::{Operation, Scope},
    stop::Stop,
};

/// The number of attempts after which a receiver's own error blocks a compensation.
const REJECTED_ATTEMPTS_MAX: u32 = 5;

impl Execution {
    pub(crate) async fn compensate(&self, stop: Stop) -> End {
        self.inner.lock().stop = Some(stop.clone());
        self.undo(None).await;
        End::Stopped(stop)
    }

    /// Ends the open operations of a run whose function is `blocked`, so that none takes effect later, and compensates.
    pub(crate) async fn cancel_blocked(&self, blocked: &str, is_retried: bool) -> End {
        let (open, scope) = (self.inner.lock().history.journal.open(), Scope::default());
        scope.cancelled.cancel();
        for number in open {
            let operation = Operation { execution: self, number };
            let settling = async {
                match operation.read(|entry| (!entry.is_reset).then_some(entry.kind)) {
                    Some(Kind::Call) => {
                        operation.check_size(operation.call(&scope, &Policy::DEFAULT).await).await
                    }
                    Some(Kind::Child) => operation.child(&scope, None).await,
                    _ => Outcome::cancelled(),
                }
            };
            operation.run(Box::pin(settling)).await;
        }
        let effect = self
            .inner
            .lock()
            .history
            .journal
            .trailing_effect(self.settings.is_remote)
            .map(ToString::to_string);
        if let Some(effect) = effect.filter(|_| !is_retried) {
            let why = format!(
                "{effect} has taken effect, and its compensation may be missing; `qmesh workflow retry` runs \
                 the others, or repair this first: {blocked}"
            );
            return self.block(why).await;
        }
        self.compensate(Stop::cancelled()).await
    }

    /// Runs the compensations of the run, or of the abandoned branches of a fork.
    pub(crate) async fn undo(&self, abandoned: Option<Abandoned>) {
        let undos = self.inner.lock().history.journal.undos(abandoned);
        for number in undos {
            let operation = Operation { execution: self, number };
            operation.run(Box::pin(operation.undo())).await;
        }
    }
}

impl Operation<'_> {
    async fn undo(self) -> Outcome {
        self.replayed().await;
        if self.read(|entry| entry.failures == 0) {
            self.update(|entry| entry.started = self.execution.now());
        }
        if self.read(|entry| entry.call.is_some()) {
            return self.undo_by_call().await;
        }
        let step = self.execution.inner.lock().undo_steps.remove(&self.number);
        let Some(step) = step else {
            self.execution.inner.lock().unreachable_undo = Some(self.number);
            let what = self.read(|entry| format!("the code no longer reaches {entry}"));
            return self.execution.block(format!("{}, or run `qmesh workflow skip`", mismatch(what))).await;
        };
        match step(self.execution).await {
            Ok(()) => Outcome::Done,
            Err(stop) => self.block(format!("it failed ({}); repair the cause", stop.message())).await,
        }
    }

    async fn undo_by_call(self) -> Outcome {
        loop {
            let outcome = self.call(&Scope::default(), &Policy::DEFAULT).await;
            let Some(error) = outcome.error() else { return Outcome::Done };
            // A durable receiver repeats its error for the same idempotency key.
            self.update(|entry| (entry.unknown_since, entry.rejections) = (None, entry.rejections + 1));
            if self.read(|entry| entry.failures).saturating_add(1) >= REJECTED_ATTEMPTS_MAX {
                return self.block(format!("it failed ({error}); repair the cause")).await;
            }
            self.back_off(&Policy::DEFAULT, error);
        }
    }
}
