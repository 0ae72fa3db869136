//! Implements serde's traits for the types that prost generates from a `.proto` file.

use proc_macro2::{TokenStream, TokenTree};
use quote::quote;
use syn::{Attribute, Data, DeriveInput, Meta, parse_quote};

/// The type, with `Serialize` and `Deserialize`.
pub(crate) fn with_serde(mut item: DeriveInput) -> TokenStream {
    let private = quote!(::qmesh::__private);
    let derives = quote! {
        #[derive(#private::serde::Serialize, #private::serde::Deserialize)]
        #[serde(crate = "::qmesh::__private::serde")]
    };
    let Data::Struct(message) = &mut item.data else {
        return quote!(#derives #[serde(rename_all = "snake_case")] #item);
    };
    for field in message.fields.iter_mut().filter(|field| field.attrs.iter().any(marks_oneof)) {
        field.attrs.push(parse_quote!(#[serde(deserialize_with = "::qmesh::__private::read_oneof")]));
    }
    let ident = &item.ident;
    // With `remote`, the derives generate inherent functions instead of trait implementations.
    quote! {
        #derives
        #[serde(remote = "Self", default)]
        #item

        #[automatically_derived]
        impl #private::serde::Serialize for #ident {
            fn serialize<__S: #private::serde::Serializer>(
                &self,
                serializer: __S,
            ) -> ::core::result::Result<__S::Ok, __S::Error> {
                #private::write_message(self, serializer, Self::serialize)
            }
        }

        #[automatically_derived]
        impl<'de> #private::serde::Deserialize<'de> for #ident {
            fn deserialize<__D: #private::serde::Deserializer<'de>>(
                deserializer: __D,
            ) -> ::core::result::Result<Self, __D::Error> {
                #private::read_message(deserializer, Self::deserialize)
            }
        }
    }
}

/// Whether this is `#[prost(oneof = …)]`.
fn marks_oneof(attribute: &Attribute) -> bool {
    let Meta::List(list) = &attribute.meta else { return false };
    let first = list.tokens.clone().into_iter().next();
    list.path.is_ident("prost") && matches!(first, Some(TokenTree::Ident(word)) if word == "oneof")
}
