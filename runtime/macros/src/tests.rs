//! Tests of the macro as a function from tokens to tokens.

mod complaints;
mod expansion;
mod spelling;

use proc_macro2::TokenStream;
use syn::{File, Item, ItemMacro};

use crate::contract::Target;
use crate::problems::Problems;

/// The errors for `item` under `#[qmesh::service(attribute)]`, in order.
fn complaints(attribute: &str, item: &str) -> Vec<String> {
    let mut problems = Problems::default();
    drop(Target::parse(tokens(attribute), tokens(item), &mut problems));
    problems.messages()
}

/// The pretty-printed expansion, with the `node` feature enabled.
fn expand(attribute: &str, item: &str) -> String {
    let expansion = crate::expand::service(tokens(attribute), tokens(item));
    let mut file: File = syn::parse2(expansion).expect("the expansion is a list of items");
    file.items = file.items.into_iter().flat_map(with_node).collect();
    prettyplease::unparse(&file)
}

/// Applies the macros `contract_trait`, `with_node` and `without_node` to an item.
fn with_node(item: Item) -> Vec<Item> {
    match item {
        Item::Macro(ItemMacro { mac, .. })
            if mac
                .path
                .segments
                .last()
                .is_some_and(|last| last.ident == "with_node" || last.ident == "contract_trait") =>
        {
            syn::parse2::<File>(mac.tokens).expect("`with_node` contains items").items
        }
        Item::Macro(ItemMacro { mac, .. })
            if mac.path.segments.last().is_some_and(|last| last.ident == "without_node") =>
        {
            Vec::new()
        }
        item => vec![item],
    }
}

fn tokens(text: &str) -> TokenStream {
    text.parse().expect("the test input is valid tokens")
}
