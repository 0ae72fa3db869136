//! Generates the items of a contract. Each kind of item has its own file.
//!
//! Two rules hold for all generated items. First, their tokens carry the macro's hygiene ([`hygienic`],
//! `generate!`), so they never clash with the user's names, and the lints of the user's crate do not report
//! them. Second, all paths are absolute, so they mean the same in every module. Hygiene does not apply to
//! type parameters, so a generated type parameter begins with `__` if the user's types appear in its scope.

/// Like `quote!`, but the tokens have the macro's hygiene. Tokens from `quote!` would have call-site hygiene,
/// like the user's code.
macro_rules! generate {
    ($($token:tt)*) => { quote::quote_spanned!(proc_macro2::Span::mixed_site()=> $($token)*) };
}

mod arguments;
mod call;
mod client;
mod contract;
mod hidden_result;
mod outline;
mod proof;
mod serve;
mod server;
mod trait_;

use proc_macro2::{Group, Ident, Span, TokenStream, TokenTree};
use quote::{format_ident, quote_spanned};
use syn::Path;
use syn::ext::IdentExt as _;
use syn::spanned::Spanned as _;

use self::proof::TypeLocations;
use crate::contract::{Contract, Method, Output, Target};
use crate::problems::Problems;

/// Expands the attribute: the errors first, then the items for all valid parts.
pub(crate) fn service(attribute: TokenStream, item: TokenStream) -> TokenStream {
    let mut problems = Problems::default();
    let target = Target::parse(attribute, item, &mut problems);
    let mut expansion = problems.into_compile_errors();
    expansion.extend(match target {
        Target::Contract(contract) => Expansion::new(&contract).expand(),
        Target::Other(source) => source,
    });
    expansion
}

/// A contract, and the names of the items that are generated from it. The comments in this module show
/// example output for a trait `Chat`.
struct Expansion<'a> {
    contract: &'a Contract,
    /// `::qmesh::__private`, which contains everything that generated code needs.
    private: TokenStream,
    /// The visibility of the trait, which all generated items share.
    visibility: TokenStream,
    /// `Chat`
    service: Ident,
    /// `ChatCall`
    call: Ident,
    /// `ChatContract`
    contract_type: Ident,
    /// `ChatServer`
    server: Ident,
    /// `ChatClient`
    client: Ident,
    /// The type parameter that stands for the user's implementation.
    implementation: Ident,
    /// Where the compiler should report problems with types.
    locations: TypeLocations,
}

/// Generates the type that describes a method's reply, such as `Fallible<Vec<Line>, ChatError>`. It gets the
/// span of the return type.
fn shape(output: &Output, private: &TokenStream) -> TokenStream {
    let Output { value, item, error } = output;
    let place = hygienic_span(value.span());
    let private = located(private, place);
    match (item, error) {
        (None, None) => quote_spanned!(place=> #private::Plain<#value>),
        (None, Some(error)) => quote_spanned!(place=> #private::Fallible<#value, #error>),
        (Some(item), None) => quote_spanned!(place=> #private::Streaming<#item>),
        (Some(item), Some(error)) => quote_spanned!(place=> #private::FallibleStreaming<#item, #error>),
    }
}

// === impl Expansion ===

impl<'a> Expansion<'a> {
    fn new(contract: &'a Contract) -> Self {
        let service = hygienic(&contract.declaration.ident);
        let bare = service.unraw();
        let runtime = &contract.runtime;
        let visibility = &contract.declaration.vis;
        Self {
            contract,
            private: generate!(#runtime::__private),
            visibility: hygienic_tokens(quote::quote!(#visibility)),
            call: format_ident!("{}Call", bare),
            contract_type: format_ident!("{}Contract", bare),
            server: format_ident!("{}Server", bare),
            client: format_ident!("{}Client", bare),
            implementation: Ident::new("__Service", Span::mixed_site()),
            locations: TypeLocations::of(contract),
            service,
        }
    }

    /// Generates all items. Only the trait and the compile-time checks of its types work without the feature
    /// `node`. If that feature is off, `with_node` drops the other items, and a
    /// placeholder type takes the client's name.
    fn expand(&self) -> TokenStream {
        let Self { private, .. } = self;
        let declaration = self.declare_trait();
        let mut items = generate!(#private::contract_trait! { #declaration });
        items.extend(self.require_sendable_types());
        items.extend(self.refuse_hidden_results());
        let served = self.node_items();
        items.extend(generate!(#private::with_node! { #served }));
        let named = self.declare_client_placeholder();
        items.extend(generate!(#private::without_node! { #named }));
        items
    }

    /// The items with which a node serves the contract and calls it.
    fn node_items(&self) -> TokenStream {
        let mut items = TokenStream::new();
        items.extend(self.contract.methods.iter().map(|method| self.declare_arguments(method)));
        items.extend(self.declare_call());
        items.extend(self.declare_contract());
        items.extend(self.implement_serve());
        items.extend(self.declare_server());
        items.extend(self.declare_client());
        items
    }

    /// `Reply<Vec<Line>, ChatError>`: the value through which a method replies.
    fn reply(&self, method: &Method) -> TokenStream {
        let Self { private, .. } = self;
        if method.is_streaming() {
            let shape = shape(&method.output, private);
            return generate!(#private::StreamReply<#shape>);
        }
        let Output { value, error, .. } = &method.output;
        match error {
            Some(error) => generate!(#private::Reply<#value, #error>),
            None => generate!(#private::Reply<#value, #private::Never>),
        }
    }

    /// The path of serde, as a string for its derive macros.
    fn serde_path(&self) -> String {
        let Path { leading_colon, segments } = &self.contract.runtime;
        let leading = if leading_colon.is_some() { "::" } else { "" };
        let segments: Vec<String> = segments.iter().map(|segment| segment.ident.to_string()).collect();
        format!("{leading}{}::__private::serde", segments.join("::"))
    }
}

/// Gives a user's identifier the macro's hygiene, keeping its location.
fn hygienic(ident: &Ident) -> Ident {
    let mut ident = ident.clone();
    ident.set_span(hygienic_span(ident.span()));
    ident
}

/// Gives a span of the user's code the macro's hygiene, keeping its location.
fn hygienic_span(span: Span) -> Span {
    Span::mixed_site().located_at(span)
}

/// Gives the user's tokens the macro's hygiene, keeping their location.
fn hygienic_tokens(tokens: TokenStream) -> TokenStream {
    respan(tokens, &hygienic_span)
}

/// Moves generated tokens to a location in the user's code, so that errors about them point there.
fn located(tokens: &TokenStream, place: Span) -> TokenStream {
    respan(tokens.clone(), &|_| hygienic_span(place))
}

fn respan(tokens: TokenStream, change: &impl Fn(Span) -> Span) -> TokenStream {
    tokens
        .into_iter()
        .map(|tree| match tree {
            TokenTree::Group(group) => {
                let mut changed = Group::new(group.delimiter(), respan(group.stream(), change));
                changed.set_span(change(group.span()));
                TokenTree::Group(changed)
            }
            // Keep the span of `$crate`, which resolves to the right crate only through its original span.
            TokenTree::Ident(ident) if ident == "$crate" => TokenTree::Ident(ident),
            mut leaf => {
                leaf.set_span(change(leaf.span()));
                leaf
            }
        })
        .collect()
}
