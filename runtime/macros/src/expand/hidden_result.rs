//! Refuses a method that returns a `Result` under another name.
//!
//! The macro recognizes a `Result` only by its name. It would take an alias for a plain value, so that an error would
//! count as a success. Only the compiler knows what an alias stands for, so it evaluates this check.

use proc_macro2::TokenStream;
use syn::Type;
use syn::spanned::Spanned as _;

use super::{Expansion, located};
use crate::contract::{Method, Output};

// === impl Expansion ===

impl Expansion<'_> {
    /// `const _: () = { assert!(!ResultProbe::<u64>::IS_RESULT, "…"); };` for each method with a plain value.
    pub(super) fn refuse_hidden_results(&self) -> TokenStream {
        self.contract.methods.iter().filter_map(|method| self.refuse_hidden_result(method)).collect()
    }

    fn refuse_hidden_result(&self, method: &Method) -> Option<TokenStream> {
        let Self { private, .. } = self;
        let Output { value, item, error, .. } = &method.output;
        if error.is_some() || item.is_some() || matches!(value, Type::Tuple(_)) {
            return None;
        }
        let message = format!(
            "`{}` returns a `Result` under another name or in a pointer, so its errors would count as successes: \
             write `Result<T, E>`. That changes the method's signature. To keep the signature for a rolling upgrade, \
             replace the alias with your own enum of the same name, which has the variants `Ok(T)` and `Err(E)`",
            method.name
        );
        let check = generate! {
            const _: () = {
                #[allow(unused_imports, reason = "a `Result` does not need it")]
                use #private::NotAResult as _;
                ::core::assert!(!#private::ResultProbe::<#value>::IS_RESULT, #message);
            };
        };
        Some(located(&check, value.span()))
    }
}
