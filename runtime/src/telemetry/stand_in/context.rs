//! The context that nested calls and spans inherit. Each thread has one current context.

use std::{
    any::{Any, TypeId},
    cell::RefCell,
    collections::BTreeMap,
    sync::{Arc, LazyLock},
    time::SystemTime,
};

use super::{
    ids::SpanContext,
    trace::Status,
    values::{Baggage, KeyValue},
};

thread_local! {
    static CURRENT: RefCell<Context> = RefCell::default();
}

/// A context, which holds at most one value of each type. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Context(BTreeMap<TypeId, Arc<dyn Any + Send + Sync>>);

/// Restores the previous context when dropped.
#[derive(Debug)]
pub(crate) struct ContextGuard(Context);

/// The span of a context.
#[derive(Debug)]
pub(crate) struct SpanRef<'a>(&'a SpanContext);

/// The span in a context.
pub(crate) trait TraceContextExt {
    fn span(&self) -> SpanRef<'_>;
    fn with_remote_span_context(&self, span: SpanContext) -> Self;
}

/// The baggage in a context.
pub(crate) trait BaggageExt {
    fn baggage(&self) -> &Baggage;
    fn with_baggage(&self, baggage: Baggage) -> Self;
}

impl Context {
    pub(crate) fn new() -> Self {
        Self::default()
    }

    pub(crate) fn current() -> Self {
        Self::map_current(Self::clone)
    }

    pub(crate) fn map_current<T>(read: impl FnOnce(&Self) -> T) -> T {
        CURRENT.with_borrow(read)
    }

    pub(crate) fn get<T: 'static>(&self) -> Option<&T> {
        self.0.get(&TypeId::of::<T>())?.downcast_ref()
    }

    pub(crate) fn with_value<T: Send + Sync + 'static>(&self, value: T) -> Self {
        let mut values = self.0.clone();
        values.insert(TypeId::of::<T>(), Arc::new(value));
        Self(values)
    }

    pub(crate) fn attach(self) -> ContextGuard {
        ContextGuard(CURRENT.replace(self))
    }
}

impl SpanRef<'_> {
    pub(crate) const fn span_context(&self) -> &SpanContext {
        self.0
    }

    pub(crate) fn set_attribute(&self, _attribute: KeyValue) {}

    pub(crate) const fn set_status(&self, _status: Status) {}

    pub(crate) const fn end_with_timestamp(&self, _at: SystemTime) {}
}

// === impl Context ===

impl TraceContextExt for Context {
    fn span(&self) -> SpanRef<'_> {
        static NONE: SpanContext = SpanContext::NONE;
        SpanRef(self.get().unwrap_or(&NONE))
    }

    fn with_remote_span_context(&self, span: SpanContext) -> Self {
        self.with_value(span)
    }
}

impl BaggageExt for Context {
    fn baggage(&self) -> &Baggage {
        static NONE: LazyLock<Baggage> = LazyLock::new(Baggage::default);
        self.get().unwrap_or(&NONE)
    }

    fn with_baggage(&self, baggage: Baggage) -> Self {
        self.with_value(baggage)
    }
}

impl_debug!(Context, it => { values: it.0.len() });

// === impl ContextGuard ===

impl Drop for ContextGuard {
    fn drop(&mut self) {
        CURRENT.replace(std::mem::take(&mut self.0));
    }
}
