//! The errors in a contract, collected so that one compilation reports all of them.

use std::fmt::Display;

use proc_macro2::{Span, TokenStream};
use quote::ToTokens;

/// The errors found so far, each at the tokens that cause it.
#[derive(Debug, Default)]
pub(crate) struct Problems {
    error: Option<syn::Error>,
    count: usize,
}

// === impl Problems ===

impl Problems {
    /// Reports `message` for all of `tokens`.
    pub(crate) fn at(&mut self, tokens: impl ToTokens, message: impl Display) {
        self.add(syn::Error::new_spanned(tokens, message));
    }

    /// Reports `message` at a span. Use this for a missing part, which has no tokens to point to.
    pub(crate) fn at_span(&mut self, span: Span, message: impl Display) {
        self.add(syn::Error::new(span, message));
    }

    /// Reports an error of the parser.
    pub(crate) fn add(&mut self, error: syn::Error) {
        self.count += 1;
        match &mut self.error {
            Some(first) => first.combine(error),
            None => self.error = Some(error),
        }
    }

    /// The number of errors. Compare it before and after a step to learn whether the step found
    /// any.
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Generates one `compile_error!` for each error.
    pub(crate) fn into_compile_errors(self) -> TokenStream {
        self.error.map_or_else(TokenStream::new, |error| error.into_compile_error())
    }

    /// The messages, in the order in which they were reported.
    #[cfg(test)]
    pub(crate) fn messages(&self) -> Vec<String> {
        self.error.iter().flat_map(|error| error.clone().into_iter().map(|each| each.to_string())).collect()
    }
}
