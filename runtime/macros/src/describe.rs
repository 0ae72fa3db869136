//! The derive `Describe`, which lets the derive of schemars work through the crate `qmesh`.
//!
//! A derive cannot call another one. So `Describe` writes the type a second time under
//! `#[derive(JsonSchema)]`, followed by an attribute that discards this copy. The implementation that
//! schemars has written remains, and names the user's type.
//!
//! The copy adds the type's origin to the schema, from which the runtime makes a lasting name. With that
//! keyword, schemars also gives a `transparent` type a definition of its own. Without one, schemars would
//! overflow the stack on a transparent type that contains itself.

use proc_macro2::TokenStream;
use quote::{ToTokens as _, quote};
use syn::{DeriveInput, Path};

/// The whole derive.
pub(crate) fn derive(item: TokenStream) -> syn::Result<TokenStream> {
    let mut item: DeriveInput = syn::parse2(item)?;
    let mut runtime: Path = syn::parse_quote!(::qmesh);
    for attribute in item.attrs.iter().filter(|attribute| attribute.path().is_ident("describe")) {
        attribute.parse_nested_meta(|option| {
            if !option.path.is_ident("crate") {
                return Err(option.error(
                    "the only option is `crate`, the path of the crate `qmesh`: \
                     write all else into `#[schemars(…)]`",
                ));
            }
            runtime = option.value()?.call(Path::parse_mod_style)?;
            Ok(())
        })?;
    }
    item.attrs.retain(|attribute| !attribute.path().is_ident("derive"));
    let schemars = format!("{}::schemars", runtime.to_token_stream());
    Ok(quote! {
        #runtime::__private::with_node! {
            #[derive(#runtime::schemars::JsonSchema)]
            #[#runtime::__private::discard]
            #[schemars(crate = #schemars)]
            #[schemars(extend("x-qmesh-origin" = #runtime::__private::origin::<Self>()))]
            #item
        }
    })
}
