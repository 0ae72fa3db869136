//! The derive `Describe`, which lets the derive of schemars work through the crate `qmesh`.
//!
//! A derive cannot invoke another derive. `Describe` therefore emits a copy of the type under
//! `#[derive(JsonSchema)]`, followed by an attribute that discards the copy. The implementation that schemars
//! generated remains, and refers to the user's type.
//!
//! The copy adds the keyword `x-qmesh-origin` to the schema, from which the runtime derives a stable name.
//! The keyword also makes schemars give a `transparent` type a definition of its own. Without that
//! definition, schemars would overflow the stack on a transparent type that contains itself.

use proc_macro2::{TokenStream, TokenTree};
use quote::{ToTokens as _, quote};
use syn::{Attribute, Data, DeriveInput, Field, Path, Type};

/// Expands the derive.
pub(crate) fn derive(item: TokenStream) -> syn::Result<TokenStream> {
    let mut item: DeriveInput = syn::parse2(item)?;
    let mut runtime: Path = syn::parse_quote!(::qmesh);
    for attribute in item.attrs.iter().filter(|attribute| attribute.path().is_ident("describe")) {
        attribute.parse_nested_meta(|option| {
            if !option.path.is_ident("crate") {
                return Err(option.error(
                    "the only option is `crate`, the path of the crate `qmesh`: \
                     put all other options in `#[schemars(…)]`",
                ));
            }
            runtime = option.value()?.call(Path::parse_mod_style)?;
            Ok(())
        })?;
    }
    item.attrs.retain(|attribute| !attribute.path().is_ident("derive"));
    let schemars = format!("{}::schemars", runtime.to_token_stream());
    let types = described_types(&item);
    Ok(quote! {
        #runtime::__private::with_node! {
            const _: () = { #(#runtime::__private::describable::<#types>();)* };
            #[derive(#runtime::schemars::JsonSchema)]
            #[#runtime::__private::discard]
            #[schemars(crate = #schemars)]
            #[schemars(extend("x-qmesh-origin" = #runtime::__private::origin::<Self>()))]
            #item
        }
    })
}

/// The field types that certainly need a description. They are checked separately, because the compiler's
/// error for the schemars trait does not suggest a fix.
fn described_types(item: &DeriveInput) -> Vec<&Type> {
    let fields: Vec<&Field> = match &item.data {
        _ if !item.generics.params.is_empty() || is_overridden(&item.attrs) => Vec::new(),
        Data::Struct(data) => data.fields.iter().collect(),
        Data::Enum(data) => {
            data.variants.iter().filter(|it| !is_overridden(&it.attrs)).flat_map(|it| &it.fields).collect()
        }
        Data::Union(_) => Vec::new(),
    };
    let types = fields.into_iter().filter(|field| !is_overridden(&field.attrs)).map(|field| &field.ty);
    types.filter(|ty| !has_word(ty.to_token_stream(), &["Self"])).collect()
}

/// Whether attributes may leave a value out of the schema, or describe it by another type.
fn is_overridden(attributes: &[Attribute]) -> bool {
    const WORDS: [&str; 9] = [
        "with",
        "schema_with",
        "skip",
        "skip_serializing",
        "skip_deserializing",
        "from",
        "try_from",
        "into",
        "transparent",
    ];
    attributes.iter().any(|attribute| has_word(attribute.meta.to_token_stream(), &WORDS))
}

fn has_word(tokens: TokenStream, words: &[&str]) -> bool {
    tokens.into_iter().any(|token| match token {
        TokenTree::Ident(ident) => words.iter().any(|word| ident == word),
        TokenTree::Group(group) => has_word(group.stream(), words),
        TokenTree::Punct(_) | TokenTree::Literal(_) => false,
    })
}
