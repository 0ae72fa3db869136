//! Compile-time checks ("proofs") that all types in a contract can be sent.
//!
//! All generated code that relies on a type being sendable repeats the same proof at the same location: where
//! the contract first names the type. The compiler reports one error per location and suppresses errors that
//! follow from it. A type that cannot be sent therefore causes a single error.

use std::collections::BTreeMap;

use proc_macro2::{Span, TokenStream};
use quote::ToTokens as _;
use syn::spanned::Spanned as _;
use syn::{Type, TypePath};

use super::{Expansion, hygienic_span, located};
use crate::contract::{Contract, Method, Output};
use crate::signature;

/// The location where the contract first names each type.
#[derive(Debug)]
pub(super) struct TypeLocations(BTreeMap<String, Span>);

/// The generated code for a method's reply: the proofs for its types, and the "forms" of those types. A form
/// is an expression that selects how a type is encoded.
pub(super) struct ReplyForms {
    pub(super) proofs: TokenStream,
    pub(super) forms: TokenStream,
}

// === impl TypeLocations ===

impl TypeLocations {
    pub(super) fn of(contract: &Contract) -> Self {
        let mut locations = BTreeMap::new();
        for ty in contract.methods.iter().flat_map(types) {
            locations.entry(key(ty)).or_insert_with(|| single_unproven_type(ty).unwrap_or(ty).span());
        }
        Self(locations)
    }
}

// === impl Expansion ===

impl Expansion<'_> {
    /// Where the compiler should report problems with a type.
    pub(super) fn error_span(&self, ty: &Type) -> Span {
        hygienic_span(self.locations.0.get(&key(ty)).copied().unwrap_or_else(|| ty.span()))
    }

    /// Generates a call such as `travels::<Line>();` for each type in `ty` that may not be sendable.
    /// `travels` is an empty function that compiles only for types that can be sent.
    pub(super) fn proof(&self, ty: &Type) -> TokenStream {
        let Self { private, .. } = self;
        let unproven_types = unproven_types(ty);
        located(&generate!(#(#private::travels::<#unproven_types>();)*), self.error_span(ty))
    }

    /// Generates the expression that selects how `ty` is encoded: `form::<Vec<Line>>()`, or `stream_form` for
    /// the items of a stream.
    pub(super) fn form(&self, ty: &Type, is_stream: bool) -> TokenStream {
        let Self { private, .. } = self;
        let form = if is_stream { generate!(stream_form) } else { generate!(form) };
        located(&generate!(#private::#form::<#ty>()), self.error_span(ty))
    }

    /// The proofs that a method's reply can be sent, and the form in which it is sent.
    pub(super) fn reply_forms(&self, method: &Method) -> ReplyForms {
        let Self { private, .. } = self;
        let Output { value, item, error } = &method.output;
        let sent = item.as_ref().unwrap_or(value);
        let mut proofs = self.proof(sent);
        proofs.extend(error.as_ref().map(|error| self.proof(error)));
        let value = self.form(sent, item.is_some());
        let error = error
            .as_ref()
            .map_or_else(|| generate!(#private::form::<#private::Never>()), |error| self.form(error, false));
        ReplyForms { proofs, forms: generate!(#value, #error) }
    }

    /// A function that is never called. It compiles only if every type in the contract can be sent
    /// and can move between threads.
    pub(super) fn require_sendable_types(&self) -> TokenStream {
        let mut types: Vec<_> = self.contract.methods.iter().flat_map(types).collect();
        let mut seen = std::collections::BTreeSet::new();
        types.retain(|ty| seen.insert(ty.to_token_stream().to_string()));
        let requirements = types.into_iter().map(|ty| {
            let moves = located(&generate!(moves::<#ty>();), hygienic_span(ty.span()));
            let proof = self.proof(ty);
            generate!(#proof #moves)
        });
        generate! {
            const _: () = {
                fn moves<T: ::core::marker::Send + 'static>() {}
                fn contract() {
                    #(#requirements)*
                }
            };
        }
    }
}

/// All types that a method sends or returns. A stream counts as the type of its items.
fn types(method: &Method) -> impl Iterator<Item = &Type> {
    let Output { value, item, error } = &method.output;
    let parameters =
        method.parameters.iter().map(|parameter| parameter.item.as_ref().unwrap_or(&parameter.ty));
    parameters.chain([item.as_ref().unwrap_or(value)]).chain(error)
}

/// Returns the key of a type in `TypeLocations`. Types that contain the same unproven type (one that is not
/// known to be sendable) share one key.
fn key(ty: &Type) -> String {
    single_unproven_type(ty).unwrap_or(ty).to_token_stream().to_string()
}

fn single_unproven_type(ty: &Type) -> Option<&Type> {
    match unproven_types(ty).as_slice() {
        [only] => Some(*only),
        _ => None,
    }
}

/// The types in `ty` that may not be sendable. Collections of the standard library are sendable,
/// but their items may not be.
fn unproven_types(ty: &Type) -> Vec<&Type> {
    match signature::peel(ty) {
        Type::Tuple(tuple) => tuple.elems.iter().flat_map(unproven_types).collect(),
        Type::Array(array) => unproven_types(&array.elem),
        Type::Path(TypePath { qself: None, path, .. }) => {
            let Some(last) = path.segments.last() else { return vec![ty] };
            let inner_types = signature::type_arguments(&last.arguments);
            let count = match last.ident.to_string().as_str() {
                "Vec" | "VecDeque" | "Option" | "Box" | "BTreeSet" | "HashSet" => 1,
                "BTreeMap" | "HashMap" | "Result" => 2,
                "String" | "bool" | "char" | "f32" | "f64" | "u8" | "u16" | "u32" | "u64" | "u128"
                | "usize" | "i8" | "i16" | "i32" | "i64" | "i128" | "isize" => return Vec::new(),
                _ => return vec![ty],
            };
            if inner_types.len() < count {
                return vec![ty];
            }
            inner_types.into_iter().take(count).flat_map(unproven_types).collect()
        }
        _ => vec![ty],
    }
}
