//! The structs for the arguments of methods.
//!
//! Before a call, both sides have agreed on the names, types and order of a method's parameters. A
//! binary codec therefore sends only the values. A human-readable codec sends an object with the
//! parameter names.

use proc_macro2::{Ident, Span, TokenStream};
use quote::{format_ident, quote_spanned};

use super::{Expansion, hygienic, located};
use crate::contract::{Method, Parameter};

// === impl Expansion ===

impl Expansion<'_> {
    /// `pub struct ChatHistoryArguments { room: String, limit: u32 }`
    pub(super) fn declare_arguments(&self, method: &Method) -> TokenStream {
        let Self { private, visibility, .. } = self;
        let ident = &method.arguments;
        let text = ident.to_string();
        let names = method.values().map(|parameter| hygienic(&parameter.ident));
        let types = method.values().map(|parameter| &parameter.ty);
        let serialise = self.serialise(method);
        // `proof` generates a compile-time check, which is empty for a type that is known to be sendable.
        let all_known_sendable = method.values().all(|parameter| self.proof(&parameter.ty).is_empty());
        // Without fields, serde derives an empty enum, and only an enclosing item can allow clippy's lint.
        let is_derived = all_known_sendable && method.values().next().is_some();
        let deserialise = (!is_derived).then(|| self.deserialise(method));
        let derived = is_derived.then(|| {
            let serde = self.serde_path();
            generate! {
                #[derive(#private::serde::Deserialize)]
                #[serde(crate = #serde, deny_unknown_fields)]
            }
        });
        generate! {
            // Aligned, so that the CPU moves arguments of any type in whole words.
            #[doc(hidden)]
            #[repr(align(8))]
            #derived
            #visibility struct #ident {
                #(#names: #types,)*
            }

            #serialise

            #deserialise

            // Omit the values, which may contain secrets.
            #[automatically_derived]
            impl ::core::fmt::Debug for #ident {
                fn fmt(&self, formatter: &mut ::core::fmt::Formatter<'_>) -> ::core::fmt::Result {
                    formatter.debug_struct(#text).finish_non_exhaustive()
                }
            }
        }
    }

    /// `impl Deserialize for ChatHistoryArguments`, for arguments whose types may not implement
    /// `Deserialize`. It delegates to a derived implementation for a helper struct, in which each argument
    /// has a wrapper type. Each wrapper's `deserialize` contains the compile-time check (see the `proof`
    /// module) for that argument's type.
    fn deserialise(&self, method: &Method) -> TokenStream {
        let Self { private, .. } = self;
        let (ident, serde) = (&method.arguments, self.serde_path());
        let (text, fields) = (ident.to_string(), format_ident!("{ident}Fields"));
        let expected = format!("struct {text}");
        let names: Vec<_> = method.values().map(|parameter| hygienic(&parameter.ident)).collect();
        let holders: Vec<_> = (0..names.len()).map(|number| format_ident!("{ident}Field{number}")).collect();
        let declared = method.values().zip(&holders).map(|(Parameter { ty, .. }, holder)| {
            let proof = self.proof(ty);
            let read = located(
                &generate!(<#ty as #private::serde::Deserialize>::deserialize(deserializer)),
                self.error_span(ty),
            );
            generate! {
                struct #holder(#ty);

                impl<'de> #private::serde::Deserialize<'de> for #holder {
                    fn deserialize<__D: #private::serde::Deserializer<'de>>(
                        deserializer: __D,
                    ) -> ::core::result::Result<Self, __D::Error> {
                        #proof
                        #read.map(Self)
                    }
                }
            }
        });
        generate! {
            #[automatically_derived]
            #[allow(clippy::empty_enums, unused_variables, reason = "a method may have no arguments")]
            impl<'de> #private::serde::Deserialize<'de> for #ident {
                fn deserialize<__D: #private::serde::Deserializer<'de>>(
                    deserializer: __D,
                ) -> ::core::result::Result<Self, __D::Error> {
                    #[derive(#private::serde::Deserialize)]
                    #[serde(crate = #serde, rename = #text, expecting = #expected, deny_unknown_fields)]
                    struct #fields {
                        #(#names: #holders,)*
                    }
                    #(#declared)*
                    let fields = <#fields as #private::serde::Deserialize>::deserialize(deserializer)?;
                    ::core::result::Result::Ok(Self { #(#names: fields.#names.0,)* })
                }
            }
        }
    }

    /// `impl Serialize for ChatHistoryArguments`. A derived implementation would send the names
    /// with every call.
    fn serialise(&self, method: &Method) -> TokenStream {
        let Self { private, .. } = self;
        let ident = &method.arguments;
        let (text, count) = (ident.to_string(), method.values().count());
        let mutable = (count > 0).then(|| generate!(mut));
        // Errors about a type should point to the type.
        let proofs = method.values().map(|parameter| self.proof(&parameter.ty));
        let named = method.values().map(|parameter| {
            let (name, place) = (&parameter.name, self.error_span(&parameter.ty));
            let field = with_span(place, &parameter.ident);
            quote_spanned! { place=>
                #private::serde::ser::SerializeStruct::serialize_field(&mut arguments, #name, &self.#field)?;
            }
        });
        let values = method.values().map(|parameter| {
            let place = self.error_span(&parameter.ty);
            let field = with_span(place, &parameter.ident);
            quote_spanned! { place=>
                #private::serde::ser::SerializeTupleStruct::serialize_field(&mut arguments, &self.#field)?;
            }
        });
        generate! {
            #[automatically_derived]
            impl #private::serde::Serialize for #ident {
                #[inline]
                fn serialize<__S: #private::serde::Serializer>(
                    &self,
                    serializer: __S,
                ) -> ::core::result::Result<__S::Ok, __S::Error> {
                    #(#proofs)*
                    if serializer.is_human_readable() {
                        let #mutable arguments = serializer.serialize_struct(#text, #count)?;
                        #(#named)*
                        #private::serde::ser::SerializeStruct::end(arguments)
                    } else {
                        let #mutable arguments = serializer.serialize_tuple_struct(#text, #count)?;
                        #(#values)*
                        #private::serde::ser::SerializeTupleStruct::end(arguments)
                    }
                }
            }
        }
    }
}

/// Returns a copy of `ident` that has the given span.
fn with_span(place: Span, ident: &Ident) -> Ident {
    let mut ident = ident.clone();
    ident.set_span(place);
    ident
}
