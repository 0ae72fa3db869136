//! The trait that a service implements: the user's trait, with futures that can move between
//! threads.

use proc_macro2::{Span, TokenStream};
use quote::ToTokens as _;
use syn::{ReturnType, Token, TypeParamBound};

use super::{Expansion, located};
use crate::contract::Method;

// === impl Expansion ===

impl Expansion<'_> {
    /// `pub trait Chat: Send + Sized + SyncUnlessAllMethodsTakeMutSelf + 'static { … }`
    pub(super) fn declare_trait(&self) -> TokenStream {
        let declaration = &self.contract.declaration;
        let (attributes, visibility, ident) = (&declaration.attrs, &declaration.vis, &declaration.ident);
        let (trait_token, written) = (&declaration.trait_token, declaration.supertraits.iter());
        let supplied = self.supplied_supertraits();
        let methods = self.contract.methods.iter().map(declare_method);
        // A rejected method stays as written, so that the macro's error is the only error reported for that
        // method.
        let refused = self.contract.refused.iter().map(|item| generate!(#[allow(async_fn_in_trait)] #item));
        // Generate the braces with the macro's span, so that the trait does not look unused in a program that
        // only has clients.
        generate! {
            #(#attributes)*
            #visibility #trait_token #ident: #(#written +)* #supplied {
                #(#methods)*
                #(#refused)*
            }
        }
    }

    /// The supertraits that an actor needs, except those that the user already wrote. Only state shared by
    /// `&self` calls must be `Sync`.
    fn supplied_supertraits(&self) -> TokenStream {
        let Self { private, .. } = self;
        let written: Vec<String> =
            self.contract.declaration.supertraits.iter().filter_map(last_segment).collect();
        let is_missing = |marker: &str| !written.iter().any(|bound| bound == marker);
        let markers = ["Send", "Sized"].into_iter().filter(|marker| is_missing(marker));
        let markers = markers.map(|marker| syn::Ident::new(marker, Span::mixed_site()));
        // Locate the `Sync` bound at the first `&self` method, so that the compiler points there if the state
        // is not `Sync`.
        let sharing = self.contract.methods.iter().find(|method| !method.exclusive);
        let sharing = sharing.filter(|_| is_missing("Sync")).and_then(|method| method.signature.receiver());
        let demand = generate!(#private::SyncUnlessAllMethodsTakeMutSelf +);
        let shareable = sharing.map(|receiver| located(&demand, receiver.self_token.span));
        generate!(#(::core::marker::#markers +)* #shareable 'static)
    }
}

fn last_segment(bound: &TypeParamBound) -> Option<String> {
    match bound {
        TypeParamBound::Trait(bound) => bound.path.segments.last().map(|segment| segment.ident.to_string()),
        _ => None,
    }
}

/// `fn history(&self, room: String) -> impl Future<Output = …> + Send;`
fn declare_method(method: &Method) -> TokenStream {
    let attributes = &method.attributes;
    let mut signature = method.signature.clone();
    let output = match std::mem::replace(&mut signature.output, ReturnType::Default) {
        ReturnType::Default => generate!(()),
        ReturnType::Type(_, ty) => ty.into_token_stream(),
    };
    signature.asyncness = None::<Token![async]>;
    let semi = &method.semi;
    // Repeat the trait's `Sync` bound. Otherwise the compiler would also report each `&self` method of a
    // state that is not `Sync`.
    let clause = (!method.exclusive).then(|| generate!(where Self: ::core::marker::Sync));
    generate! {
        #(#attributes)*
        #signature -> impl ::core::future::Future<Output = #output> + ::core::marker::Send #clause #semi
    }
}
