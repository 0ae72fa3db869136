//! The attribute that turns a trait into a qmesh service contract.
//!
//! Depend on the crate `qmesh`, which re-exports [`macro@service`] as `qmesh::service`. The
//! generated code names only that crate.
//!
//! The code, in reading order:
//!
//! - `options`: the options in the attribute's parentheses
//! - `contract`: the model of the user's trait, and the checks that it must pass
//! - `signature`: the canonical spelling of a type, which both sides of a call compare
//! - `expand`: the items that are generated from a contract
//! - `lifetime_hint`: advice for `#[async_trait]` on an implementation
//! - `describe`: the derive for the types of a contract
//! - `protobuf`: serde implementations for Protobuf messages
//! - `problems`: errors, collected so that all are reported at once

mod contract;
mod describe;
mod expand;
mod lifetime_hint;
mod marks;
mod options;
mod problems;
mod protobuf;
mod signature;
#[cfg(test)]
mod tests;

use proc_macro::TokenStream;

#[doc = include_str!("service.md")]
#[proc_macro_attribute]
pub fn service(attribute: TokenStream, item: TokenStream) -> TokenStream {
    expand::service(attribute.into(), item.into()).into()
}

#[doc = include_str!("describe.md")]
#[proc_macro_derive(Describe, attributes(describe, schemars, serde, validate, garde))]
pub fn describe(item: TokenStream) -> TokenStream {
    describe::derive(item.into()).unwrap_or_else(syn::Error::into_compile_error).into()
}

/// Removes the annotated item. Only the `Describe` derive uses it.
#[doc(hidden)]
#[proc_macro_attribute]
pub fn discard(_attribute: TokenStream, _item: TokenStream) -> TokenStream {
    TokenStream::new()
}

/// Used by code that `qmesh-build` generates. Do not use it directly: it may change without notice.
#[doc(hidden)]
#[proc_macro_attribute]
pub fn protobuf_type(_: TokenStream, item: TokenStream) -> TokenStream {
    protobuf::with_serde(syn::parse_macro_input!(item)).into()
}

/// Makes the compiler quote `hint` if a method's lifetimes differ from this trait's. Only generated code uses it.
#[doc(hidden)]
#[proc_macro_attribute]
pub fn lifetime_hint(hint: TokenStream, item: TokenStream) -> TokenStream {
    lifetime_hint::add(hint.into(), item.into()).into()
}
