//! Routes incoming calls to handlers by selector, which is qtalk's name of the called function.

use std::{collections::BTreeMap, fmt, sync::Arc};

use futures_util::{FutureExt, future::BoxFuture};
use serde::{Serialize, de::DeserializeOwned};

use super::{Call, HandlerError, Peer, clean_selector, frame};
use crate::CodecError;

/// A routing table from selector patterns to handlers. Cloning is cheap, so all sessions of a server can
/// share one.
///
/// Patterns are [cleaned](clean_selector) like selectors. An exact match wins. Otherwise a call goes to the
/// longest pattern that ends in `/` and is a prefix of its selector, so `""` is a catch-all. A call without a
/// handler fails with `not found: /Selector`.
#[derive(Clone, Debug, Default)]
pub struct Handlers(Arc<BTreeMap<String, Handler>>);

type HandlerFuture = BoxFuture<'static, Result<(), HandlerError>>;

#[derive(Clone)]
pub(super) struct Handler(Arc<dyn Fn(Call) -> HandlerFuture + Send + Sync>);

// === impl Handlers ===

impl Handlers {
    /// Creates an empty table.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a typed function. `A` is decoded from the first argument frame, and is usually a tuple. The
    /// function also receives the peer, so it can call back. If the caller cancels, the function's future is
    /// dropped.
    ///
    /// # Panics
    ///
    /// If the pattern already has a handler.
    #[must_use]
    pub fn function<A, R, F>(
        self,
        pattern: &str,
        function: impl Fn(Peer, A) -> F + Send + Sync + 'static,
    ) -> Self
    where
        A: DeserializeOwned,
        R: Serialize,
        F: Future<Output = Result<R, HandlerError>> + Send + 'static,
    {
        self.add(pattern, Handler::function(function))
    }

    /// Adds a handler that writes its own response: several values, a stream, or undecoded frames. It runs to
    /// completion even if the caller cancels: see [`Call::cancelled`].
    ///
    /// # Panics
    ///
    /// If the pattern already has a handler.
    #[must_use]
    pub fn raw<F>(self, pattern: &str, handler: impl Fn(Call) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), HandlerError>> + Send + 'static,
    {
        self.add(pattern, Handler::raw(handler))
    }

    /// Looks up the handler for a cleaned selector.
    pub(super) fn find(&self, selector: &str) -> Option<&Handler> {
        // Search from the end, because the longest prefix of a selector sorts last.
        let is_prefix = |pattern: &str| pattern.ends_with('/') && selector.starts_with(pattern);
        self.0.get(selector).or_else(|| Some(self.0.iter().rfind(|(pattern, _)| is_prefix(pattern))?.1))
    }

    fn add(mut self, pattern: &str, handler: Handler) -> Self {
        let replaced = Arc::make_mut(&mut self.0).insert(clean_selector(pattern), handler);
        assert!(replaced.is_none(), "the pattern `{pattern}` already has a handler");
        self
    }
}

// === impl Handler ===

impl Handler {
    pub(super) fn function<A, R, F>(function: impl Fn(Peer, A) -> F + Send + Sync + 'static) -> Self
    where
        A: DeserializeOwned,
        R: Serialize,
        F: Future<Output = Result<R, HandlerError>> + Send + 'static,
    {
        Self::raw(move |mut call| {
            call.discard_input();
            let running = call.decode().map(|arguments| function(call.peer().clone(), arguments));
            async move {
                let running = running.map_err(arguments_error)?;
                let frame = tokio::select! {
                    biased;
                    value = running => frame::from_value(call.codec(), &value?)?,
                    () = call.cancelled() => return Err("the caller has cancelled the call".into()),
                };
                call.respond_ok([frame], false).await?;
                Ok(())
            }
        })
    }

    pub(super) fn raw<F>(handler: impl Fn(Call) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), HandlerError>> + Send + 'static,
    {
        Self(Arc::new(move |call| handler(call).boxed()))
    }

    pub(super) fn run(&self, call: Call) -> HandlerFuture {
        self.0(call)
    }
}

impl fmt::Debug for Handler {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Handler")
    }
}

/// Formats the error for arguments that cannot be decoded. The messages match Go's, which callers expect.
fn arguments_error(why: CodecError) -> String {
    match why {
        CodecError::Length { expected, found } => format!("fn: expected {expected} params, got {found}"),
        why => format!("fn: args: {why}"),
    }
}
