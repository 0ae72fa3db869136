//! The server: the value that a node needs to serve the contract.

use proc_macro2::{Ident, Span, TokenStream};

use super::Expansion;

// === impl Expansion ===

impl Expansion<'_> {
    /// `pub struct ChatServer;`, and the functions that create a server.
    pub(super) fn declare_server(&self) -> TokenStream {
        let Self { private, visibility, service, contract_type, server, implementation, .. } = self;
        let name = self.contract.name.value();
        let about = format!("Serves `{name}` from a node, with an implementation of [`{service}`].");
        let new = "Creates a server. `factory` builds the state at startup, and again after each panic.";
        let try_new =
            "Like [`new`](Self::new), but the factory may fail, for example when it opens a database.";
        let per_key = "Creates a server with one entity per key. `factory` builds an entity's state when the \
                       first call for its key arrives. Clients select the entity with `by_key`.";
        let per_key = self.entity_constructor(per_key, &generate!(per_key), &generate!(&str));
        let singleton =
            "Creates a server with one entity in the whole mesh, which runs without being called.";
        let singleton = self.entity_constructor(singleton, &generate!(singleton), &generate!());
        let async_constructors = ["new", "per_key", "singleton"].map(|plain| self.async_constructor(plain));
        generate! {
            #[doc = #about]
            #[derive(::core::fmt::Debug)]
            #[non_exhaustive]
            #visibility struct #server;

            impl #server {
                #[doc = #new]
                #[must_use]
                #[allow(
                    clippy::new_ret_no_self,
                    clippy::impl_trait_in_params,
                    reason = "what a node serves is generic over the implementation"
                )]
                #visibility fn new<#implementation: #service>(
                    factory: impl ::core::ops::Fn() -> #implementation
                        + ::core::marker::Send
                        + ::core::marker::Sync
                        + 'static,
                ) -> #private::Server<#contract_type, #implementation> {
                    #private::Server::new(factory)
                }

                #[doc = #try_new]
                #[must_use]
                #[allow(
                    clippy::impl_trait_in_params,
                    reason = "what a node serves is generic over the implementation"
                )]
                #visibility fn try_new<#implementation: #service, __Error: ::core::fmt::Display>(
                    factory: impl ::core::ops::Fn() -> ::core::result::Result<#implementation, __Error>
                        + ::core::marker::Send
                        + ::core::marker::Sync
                        + 'static,
                ) -> #private::Server<#contract_type, #implementation> {
                    #private::Server::try_new(factory)
                }

                #per_key

                #singleton

                #(#async_constructors)*
            }
        }
    }

    /// The variant of the constructor `plain` whose factory can wait and fail.
    fn async_constructor(&self, plain: &str) -> TokenStream {
        let Self { private, visibility, service, contract_type, implementation, .. } = self;
        let name = Ident::new(&format!("{plain}_async"), Span::mixed_site());
        let about = format!(
            "Like [`{plain}`](Self::{plain}), but the factory can wait and fail: `async move |cx| Ok(…)`."
        );
        generate! {
            #[doc = #about]
            #[must_use]
            #[allow(
                clippy::impl_trait_in_params,
                reason = "what a node serves is generic over the implementation"
            )]
            #visibility fn #name<#implementation: #service, __Future>(
                factory: impl ::core::ops::FnOnce(#private::Context) -> __Future
                    + ::core::clone::Clone
                    + ::core::marker::Send
                    + ::core::marker::Sync
                    + 'static,
            ) -> #private::Server<#contract_type, #implementation>
            where
                __Future: ::core::future::Future<Output = #private::FactoryResult<#implementation>>
                    + ::core::marker::Send
                    + 'static,
            {
                #private::Server::#name(factory)
            }
        }
    }

    /// A constructor of a server with entities, whose factory takes `parameter`.
    fn entity_constructor(&self, about: &str, name: &TokenStream, parameter: &TokenStream) -> TokenStream {
        let Self { private, visibility, service, contract_type, implementation, .. } = self;
        generate! {
            #[doc = #about]
            #[must_use]
            #[allow(
                clippy::impl_trait_in_params,
                reason = "what a node serves is generic over the implementation"
            )]
            #visibility fn #name<#implementation: #service>(
                factory: impl ::core::ops::Fn(#parameter) -> #implementation
                    + ::core::marker::Send
                    + ::core::marker::Sync
                    + 'static,
            ) -> #private::Server<#contract_type, #implementation> {
                #private::Server::#name(factory)
            }
        }
    }
}
