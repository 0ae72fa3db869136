//! The client: it has one method for each method of the contract, and each returns a call that has
//! not started yet.

use proc_macro2::{Literal, TokenStream};
use quote::{ToTokens as _, quote_spanned};
use syn::Attribute;
use syn::spanned::Spanned as _;

use super::{Expansion, hygienic, hygienic_span, located, proof::ReplyForms, shape};
use crate::contract::{Method, Output, Parameter};
use crate::signature;

// === impl Expansion ===

impl Expansion<'_> {
    /// `pub struct ChatClient { … }` and its methods.
    pub(super) fn declare_client(&self) -> TokenStream {
        let Self { private, visibility, service, contract_type, client, .. } = self;
        let name = self.contract.name.value();
        let about = format!(
            "Calls `{name}`, a service with the contract [`{service}`], wherever it runs.\n\n\
             A client is cheap to create and to clone. Each method returns a call, which starts when it is awaited."
        );
        let methods = self
            .contract
            .methods
            .iter()
            .enumerate()
            .map(|(number, method)| self.client_method(number, method));
        generate! {
            #[doc = #about]
            #[derive(::core::clone::Clone, ::core::fmt::Debug)]
            #visibility struct #client {
                client: #private::Client<#contract_type>,
            }

            #[automatically_derived]
            impl #private::ServiceClient for #client {
                type Contract = #contract_type;

                fn from_client(client: #private::Client<#contract_type>) -> Self {
                    Self { client }
                }

                fn as_client(&self) -> &#private::Client<#contract_type> {
                    &self.client
                }
            }

            #[automatically_derived]
            impl #private::HasClient for #contract_type {
                type Client = #client;
            }

            #[allow(
                clippy::too_many_arguments,
                clippy::impl_trait_in_params,
                reason = "the signatures are those of the contract"
            )]
            impl #client {
                #(#methods)*
            }
        }
    }

    /// Declares `pub enum ChatClient {}`, a placeholder so that a contract can have a `Remote<ChatClient>`
    /// without the feature `node`.
    pub(super) fn declare_client_placeholder(&self) -> TokenStream {
        let Self { visibility, client, .. } = self;
        let about = format!(
            "Calls `{}`. Its functions need the feature `node` of qmesh.",
            self.contract.name.value()
        );
        generate! {
            #[doc = #about]
            #[derive(::core::clone::Clone, ::core::fmt::Debug)]
            #visibility enum #client {}
        }
    }

    /// `pub fn history(&self, room: impl Into<String>, limit: u32) -> Call<…> { … }`
    fn client_method(&self, number: usize, method: &Method) -> TokenStream {
        let Self { visibility, call, .. } = self;
        let (ident, arguments, variant) =
            (hygienic(&method.signature.ident), &method.arguments, &method.variant);
        let attributes = method.attributes.iter().filter(|each| applies_to_client(each));
        let note = self.note(method);
        let number = Literal::usize_unsuffixed(number);
        let parameters = method.parameters.iter().map(declare_parameter);
        let fields = method.values().map(fill_field);
        let returned = self.returned(method);
        let place = hygienic_span(method.output.value.span());
        // `proofs` check at compile time that the reply types can be sent. `forms` select their encodings.
        let ReplyForms { proofs, forms } = self.reply_forms(method);
        let body = if method.is_streaming() {
            let upload = method.upload().map(|upload| hygienic(&upload.ident).into_token_stream());
            let make = match upload {
                Some(_) => quote_spanned!(place=> #call::#variant),
                None => quote_spanned!(place=> |arguments, (), reply| #call::#variant(arguments, reply)),
            };
            let upload = upload.unwrap_or_else(|| generate!(()));
            let item = method.upload().and_then(|upload| upload.item.as_ref());
            let (proof, form) = item.map_or_else(
                || (TokenStream::new(), generate!(())),
                |item| (self.proof(item), self.form(item, true)),
            );
            quote_spanned! {place=>
                #proof
                #proofs
                self.client.call_with_streams(
                    #number, (#arguments { #(#fields),* }, #upload), #make, (#form, #forms)
                )
            }
        } else if method.one_way {
            quote_spanned!(place=> self.client.send(#number, #arguments { #(#fields),* }, #call::#variant))
        } else {
            quote_spanned! {place=>
                #proofs
                self.client.call(#number, #arguments { #(#fields),* }, #call::#variant, (#forms))
            }
        };
        generate! {
            #(#attributes)*
            #(#[doc = #note])*
            #[inline]
            #visibility fn #ident(&self #(, #parameters)*) -> #returned {
                #body
            }
        }
    }

    /// Generates the return type of a client method, such as `Call<ChatContract, ChatHistoryArguments,
    /// Fallible<Vec<Line>, ChatError>>`.
    ///
    /// The generated type gets the span of the return type in the user's trait, so that errors are reported
    /// there.
    fn returned(&self, method: &Method) -> TokenStream {
        let Self { private, contract_type, .. } = self;
        let Method { arguments, output, .. } = method;
        if method.one_way {
            return generate!(#private::OneWay<#contract_type, #arguments>);
        }
        let place = hygienic_span(output.value.span());
        let shape = shape(output, private);
        let private = located(private, place);
        if method.is_streaming() {
            let upload = method.upload().map_or_else(|| generate!(()), |upload| upload.ty.to_token_stream());
            return quote_spanned!(place=> #private::StreamCall<#contract_type, #arguments, #upload, #shape>);
        }
        quote_spanned!(place=> #private::Call<#contract_type, #arguments, #shape>)
    }

    /// Generates the paragraphs that are appended to the user's documentation of a client method.
    fn note(&self, method: &Method) -> Vec<String> {
        let link = format!("[`{}::{}`]", self.service, method.name);
        let wire = format!("`{}/{}`", self.contract.name.value(), method.name);
        let mut paragraphs = Vec::new();
        if method.attributes.iter().any(|each| each.path().is_ident("doc")) {
            paragraphs.push(String::new());
        }
        let Output { value, error, .. } = &method.output;
        let value = readable(value);
        paragraphs.push(match error {
            _ if method.one_way => format!(
                " Sends {wire}, which runs {link}. Awaiting it waits for capacity in the \
                 service's queue. There is no reply, so the caller does not learn whether the method ran."
            ),
            Some(error) => format!(
                " Calls {wire}, which runs {link}. Awaiting it gives `{value}`, or `CallError::Service` with the \
                 service's `{}`, or `CallError::Failed` with the failure of the call, whose outcome says whether \
                 the method may have run.",
                readable(error)
            ),
            None => format!(
                " Calls {wire}, which runs {link}. Awaiting it gives `{value}`, or the `Failure` of the call, \
                 whose outcome says whether the method may have run."
            ),
        });
        if method.idempotent {
            let repeat = " It is idempotent: a call to another node is retried if its outcome is unknown, within its budget.";
            paragraphs.extend([String::new(), repeat.to_owned()]);
        }
        paragraphs
    }
}

/// Whether an attribute of a method also matters to callers.
fn applies_to_client(attribute: &Attribute) -> bool {
    attribute.path().is_ident("doc") || attribute.path().is_ident("deprecated")
}

/// `room: impl Into<String>`
fn declare_parameter(parameter: &Parameter) -> TokenStream {
    let (ident, ty) = (hygienic(&parameter.ident), &parameter.ty);
    if parameter.is_string() {
        generate!(#ident: impl ::core::convert::Into<#ty>)
    } else {
        generate!(#ident: #ty)
    }
}

/// `room: room.into()`
fn fill_field(parameter: &Parameter) -> TokenStream {
    let ident = hygienic(&parameter.ident);
    if parameter.is_string() {
        generate!(#ident: ::core::convert::Into::into(#ident))
    } else {
        ident.into_token_stream()
    }
}

/// Formats a type for the documentation, with a space after each comma.
fn readable(ty: &syn::Type) -> String {
    signature::of(ty).replace(',', ", ")
}
