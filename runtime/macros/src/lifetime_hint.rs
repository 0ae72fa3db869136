//! Puts advice into the compiler's error for `#[async_trait]` on an implementation of a contract.
//!
//! No macro of qmesh sees the implementation. But the error, E0195, quotes the source line of the trait method's
//! generics. So each method gets empty generics, `<>`, that are located at a line of advice in the crate `qmesh`.

use proc_macro2::{Delimiter, Group, Punct, Spacing, Span, TokenStream, TokenTree};

/// Locates the generics of a trait's methods at the token `hint`.
pub(crate) fn add(hint: TokenStream, declaration: TokenStream) -> TokenStream {
    let mut tokens = Vec::from_iter(declaration);
    if let Some(hint) = hint.into_iter().next()
        && let Some(TokenTree::Group(body)) = tokens.last_mut()
    {
        let braces = body.span();
        *body = Group::new(body.delimiter(), with_generics(body.stream(), hint.span()));
        body.set_span(braces);
    }
    TokenStream::from_iter(tokens)
}

fn with_generics(methods: TokenStream, hint: Span) -> TokenStream {
    let mut tokens = Vec::new();
    for token in methods {
        if let [.., TokenTree::Ident(keyword), TokenTree::Ident(name)] = &tokens[..]
            && keyword == "fn"
            && matches!(&token, TokenTree::Group(group) if group.delimiter() == Delimiter::Parenthesis)
        {
            // With the hygiene of a macro, the compiler would quote the macro's call instead.
            let location = name.span().located_at(hint);
            for bracket in ['<', '>'] {
                let mut bracket = Punct::new(bracket, Spacing::Alone);
                bracket.set_span(location);
                tokens.push(TokenTree::Punct(bracket));
            }
        }
        tokens.push(token);
    }
    TokenStream::from_iter(tokens)
}
