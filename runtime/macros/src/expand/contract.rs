//! The contract as a type: its name, the table of its methods, and functions that decode or reject a call.

use std::collections::BTreeSet;

use proc_macro2::{Literal, TokenStream};
use quote::ToTokens as _;

use super::Expansion;
use crate::contract::Method;
use crate::signature;

// === impl Expansion ===

impl Expansion<'_> {
    /// `pub struct ChatContract;` and its `Contract`.
    pub(super) fn declare_contract(&self) -> TokenStream {
        let Self { private, visibility, call, contract_type, service, .. } = self;
        let name = &self.contract.name;
        let methods = self.contract.methods.iter().map(|method| self.describe(method));
        let (outline, decode, refuse) = (self.outline(), self.decode(), self.refuse());
        let error_code = self.error_code();
        let doc = format!("The contract [`{service}`] as a type: its name and the table of its methods.");
        generate! {
            #[doc = #doc]
            #[derive(::core::fmt::Debug, ::core::clone::Clone, ::core::marker::Copy)]
            #[non_exhaustive]
            #visibility struct #contract_type;

            #[automatically_derived]
            impl #private::Contract for #contract_type {
                const NAME: &'static str = #name;
                const METHODS: &'static [#private::Method] = &[#(#methods),*];
                type Call = #call;

                #outline

                #error_code

                #decode

                #refuse
            }
        }
    }

    /// `fn error_code(error: &dyn Any)`, with a case for each type of error.
    fn error_code(&self) -> Option<TokenStream> {
        let Self { private, .. } = self;
        let mut seen = BTreeSet::new();
        let errors = self.contract.methods.iter().filter_map(|method| method.output.error.as_ref());
        let errors: Vec<_> =
            errors.filter(|error| seen.insert(error.to_token_stream().to_string())).collect();
        (!errors.is_empty()).then(|| {
            generate! {
                fn error_code(error: &dyn ::core::any::Any) -> ::core::option::Option<#private::Code> {
                    #(if let ::core::option::Option::Some(error) = error.downcast_ref::<#errors>() {
                        return #private::ErrorProbe(error).probed_code();
                    })*
                    ::core::option::Option::None
                }
            }
        })
    }

    /// `Method { name: "history", … }`
    fn describe(&self, method: &Method) -> TokenStream {
        let Self { private, .. } = self;
        let Method { name, idempotent, one_way, exclusive, .. } = method;
        let (upload, download) = (method.upload().is_some(), method.output.item.is_some());
        let output = method.spell_output();
        let names = method.parameters.iter().map(|parameter| &parameter.name);
        let types = method.parameters.iter().map(|parameter| signature::of(&parameter.ty));
        generate! {
            #private::Method {
                name: #name,
                parameters: &[#(#private::Parameter { name: #names, ty: #types }),*],
                output: #output,
                idempotent: #idempotent,
                one_way: #one_way,
                upload: #upload,
                download: #download,
                exclusive: #exclusive,
            }
        }
    }

    /// `fn decode(method: usize, …)`, `decode_one_way` and `decode_stream`, with one arm for the
    /// number of each method.
    fn decode(&self) -> TokenStream {
        let Self { private, .. } = self;
        let arms = |streaming: bool, one_way: bool| {
            let methods = self.contract.methods.iter().enumerate();
            let matches_kind =
                move |method: &Method| method.is_streaming() == streaming && method.one_way == one_way;
            let arms = methods.filter(move |(_, method)| matches_kind(method));
            arms.map(|(number, method)| self.decode_method(number, method))
        };
        let (answering, one_way, streaming) = (arms(false, false), arms(false, true), arms(true, false));
        generate! {
            #[inline]
            fn decode(
                method: usize,
                codec: #private::Codec,
                arguments: &[u8],
                responder: impl ::core::ops::FnOnce() -> #private::Responder,
            ) -> ::core::result::Result<Self::Call, #private::BadArguments> {
                match method {
                    #(#answering)*
                    _ => ::core::result::Result::Err(#private::BadArguments::no_answer(method)),
                }
            }

            // Without inlining, the arguments would be returned in pieces, which are slow to move.
            #[inline(always)]
            #[allow(clippy::inline_always, reason = "measured")]
            fn decode_one_way(
                method: usize,
                codec: #private::Codec,
                arguments: &[u8],
            ) -> ::core::result::Result<Self::Call, #private::BadArguments> {
                match method {
                    #(#one_way)*
                    _ => ::core::result::Result::Err(#private::BadArguments::not_one_way(method)),
                }
            }

            fn decode_stream(
                method: usize,
                codec: #private::Codec,
                arguments: &[u8],
                ports: &mut #private::Ports,
            ) -> ::core::result::Result<Self::Call, #private::BadArguments> {
                match method {
                    #(#streaming)*
                    _ => ::core::result::Result::Err(#private::BadArguments::no_streams(method)),
                }
            }
        }
    }

    fn decode_method(&self, number: usize, method: &Method) -> TokenStream {
        let Self { private, call, .. } = self;
        let variant = &method.variant;
        let number = Literal::usize_unsuffixed(number);
        let item = method.upload().and_then(|upload| upload.item.as_ref());
        // `proof` checks at compile time that the item type can be sent. `form` selects its encoding.
        let proof = item.map(|item| self.proof(item));
        let upload = item.map(|item| {
            let form = self.form(item, true);
            generate!(, ports.receiver(#form))
        });
        let reply = match method {
            _ if method.is_streaming() => Some(generate!(, ports.reply())),
            Method { one_way: true, .. } => None,
            _ => Some(generate!(, #private::Reply::wire(responder(), codec))),
        };
        generate! {
            #number => {
                #proof
                let arguments = codec.arguments(arguments)?;
                ::core::result::Result::Ok(#call::#variant(arguments #upload #reply))
            }
        }
    }

    /// `fn refuse(call: ChatCall, failure: Failure)`: rejects a call that will not run.
    fn refuse(&self) -> TokenStream {
        let Self { private, call, .. } = self;
        let arms = self.contract.methods.iter().map(|method| {
            let variant = &method.variant;
            let upload = method.upload().map(|_| generate!(, _));
            if method.one_way {
                generate!(#call::#variant(_) => {})
            } else {
                generate!(#call::#variant(_ #upload, reply) => reply.refuse(failure),)
            }
        });
        generate! {
            fn refuse(call: Self::Call, failure: #private::Failure) {
                match call {
                    #(#arms)*
                }
            }
        }
    }
}
