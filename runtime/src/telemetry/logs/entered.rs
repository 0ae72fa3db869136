//! The spans that are entered on this thread. While a span is entered, calls join its trace.

use std::{any::Any, cell::RefCell, mem::ManuallyDrop};

use opentelemetry::Context;
use tracing::span::Id;

use crate::call::inherited::Adoption;

thread_local! {
    static ENTERED: RefCell<Vec<EnteredSpan>> = const { RefCell::new(Vec::new()) };
}

struct EnteredSpan {
    id: Id,
    /// They are not dropped when the thread ends, because they use other thread-local values.
    guards: ManuallyDrop<Box<dyn Any>>,
}

/// On drop, exits the spans that were entered since its creation. A future that holds a span's guard across an
/// await thus does not pass its trace to the thread's next task.
#[derive(Debug)]
pub(crate) struct ExitGuard {
    depth: usize,
}

/// Makes `context` the current one, if there is one, until the span is exited.
pub(super) fn enter(id: &Id, context: Option<Context>) {
    let guards: Box<dyn Any> = match context {
        Some(context) => Box::new((context.attach(), Adoption::begin())),
        None => Box::new(()),
    };
    let span = EnteredSpan { id: id.clone(), guards: ManuallyDrop::new(guards) };
    ENTERED.try_with(|entered| entered.borrow_mut().push(span)).ok();
}

/// Exits the span, and those that were entered after it.
pub(super) fn exit(id: &Id) {
    if let Ok(Some(depth)) = ENTERED.try_with(|it| it.borrow().iter().rposition(|span| span.id == *id)) {
        exit_down_to(depth);
    }
}

fn exit_down_to(depth: usize) {
    let pop = |entered: &RefCell<Vec<EnteredSpan>>| {
        let mut entered = entered.borrow_mut();
        if entered.len() > depth { entered.pop() } else { None }
    };
    while let Ok(Some(span)) = ENTERED.try_with(pop) {
        drop(ManuallyDrop::into_inner(span.guards));
    }
}

// === impl ExitGuard ===

impl ExitGuard {
    pub(crate) fn begin() -> Self {
        Self { depth: ENTERED.try_with(|entered| entered.borrow().len()).unwrap_or(0) }
    }
}

impl Drop for ExitGuard {
    fn drop(&mut self) {
        exit_down_to(self.depth);
    }
}
