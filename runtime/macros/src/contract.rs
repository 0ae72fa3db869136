//! The model of a contract: the user's trait after it was read and checked.
//!
//! Parsing is pure and does not stop at the first problem. Each problem is reported, and every valid part is
//! kept, so that a mistake in one method does not hide the whole service from the rest of the program.

mod attributes;
mod method;
mod output;
mod parameter;
mod sendable;

use std::collections::BTreeMap;

use heck::ToSnakeCase as _;
use proc_macro2::{Span, TokenStream};
use syn::ext::IdentExt as _;
use syn::{Ident, Item, ItemTrait, LitStr, Path, TraitItem, TraitItemFn};

pub(crate) use self::{method::Method, output::Output, parameter::Parameter};
use crate::marks::Marks;
use crate::options::{Options, Protobuf};
use crate::problems::Problems;

/// Maximum methods in a contract. The number is limited because the message that opens a call channel lists
/// all methods. A larger contract does not compile.
const METHODS_MAX: usize = 256;

/// A trait that names the methods of a service.
#[derive(Debug)]
pub(crate) struct Contract {
    /// The name of the service in the mesh.
    pub(crate) name: LitStr,
    /// The path of the crate `qmesh`.
    pub(crate) runtime: Path,
    /// The `.proto` files that the trait was generated from.
    pub(crate) protobuf: Option<Protobuf>,
    pub(crate) marks: Marks,
    /// The user's trait without its items.
    pub(crate) declaration: ItemTrait,
    /// The methods, in the order of their numbers.
    pub(crate) methods: Vec<Method>,
    /// Items that were rejected. They stay in the trait as the user wrote them, so that implementations still
    /// match.
    pub(crate) refused: Vec<TraitItem>,
}

/// The result of parsing the annotated item.
#[derive(Debug)]
pub(crate) enum Target {
    /// A contract, possibly without the methods that were rejected.
    Contract(Box<Contract>),
    /// Not a contract. Contains the user's tokens without the helper attributes.
    Other(TokenStream),
}

/// The items of a trait, split into methods and rejected items.
struct TraitItems {
    methods: Vec<Method>,
    refused: Vec<TraitItem>,
}

// === impl Target ===

impl Target {
    /// Parses the annotated item.
    pub(crate) fn parse(attribute: TokenStream, item: TokenStream, problems: &mut Problems) -> Self {
        match syn::parse2::<Item>(item.clone()) {
            Ok(Item::Trait(declaration)) => Self::parse_trait(attribute, declaration, problems),
            Ok(other) => {
                problems.at(
                    declaration_of(&other),
                    "a contract is a trait: put `#[qmesh::service]` on a trait and implement the trait for your type",
                );
                Self::Other(item)
            }
            Err(error) => {
                problems.add(error);
                Self::Other(item)
            }
        }
    }

    fn parse_trait(attribute: TokenStream, mut declaration: ItemTrait, problems: &mut Problems) -> Self {
        // On the generated trait, this attribute would only erase the advice of `lifetime_hint`.
        declaration.attrs.retain(|attribute| !attributes::is_named(attribute, "async_trait"));
        let ident = declaration.ident.unraw();
        let example = format!("{}.{ident}", ident.to_string().to_snake_case());
        let options = Options::parse(attribute, &example, problems);
        let before = problems.count();
        check_header(&declaration, problems);
        let expandable = problems.count() == before;
        let items = std::mem::take(&mut declaration.items);
        if items.is_empty() {
            problems.at(
                &declaration.ident,
                "a contract has at least one method: write `async fn` methods into the trait",
            );
        }
        let TraitItems { methods, refused } = read_items(items, &ident, problems);
        let name = options.name.unwrap_or_else(|| LitStr::new(&example, Span::call_site()));
        let Options { runtime, protobuf, marks, .. } = options;
        let contract = Contract { name, runtime, protobuf, marks, declaration, methods, refused };
        if expandable { Self::Contract(Box::new(contract)) } else { Self::Other(contract.into_source()) }
    }
}

/// The part of an item to underline in an error: its name if it has one.
fn declaration_of(item: &Item) -> TokenStream {
    use quote::ToTokens as _;
    match item {
        Item::Struct(item) => item.ident.to_token_stream(),
        Item::Enum(item) => item.ident.to_token_stream(),
        Item::Fn(item) => item.sig.ident.to_token_stream(),
        Item::Mod(item) => item.ident.to_token_stream(),
        Item::TraitAlias(item) => item.ident.to_token_stream(),
        Item::Impl(item) => item.impl_token.to_token_stream(),
        other => other.to_token_stream(),
    }
}

/// Reports everything in a trait's header that is not allowed in a contract.
fn check_header(declaration: &ItemTrait, problems: &mut Problems) {
    if let Some(unsafety) = &declaration.unsafety {
        problems
            .at(unsafety, "a contract cannot be an unsafe trait: its callers are remote; remove `unsafe`");
    }
    if let Some(auto) = &declaration.modifiers.auto_token {
        problems.at(auto, "a contract cannot be an auto trait: it has methods; remove `auto`");
    }
    if !declaration.generics.params.is_empty() {
        problems.at(
            &declaration.generics,
            "a contract cannot be generic: its methods need a fixed wire format; use concrete types",
        );
    }
    if let Some(clause) = &declaration.generics.where_clause {
        problems
            .at(clause, "a contract cannot have a where clause: write bounds of the service as supertraits");
    }
}

/// Splits the items of a trait into methods and rejected items.
fn read_items(items: Vec<TraitItem>, service: &Ident, problems: &mut Problems) -> TraitItems {
    let mut methods = Vec::new();
    let mut refused = Vec::new();
    let mut names = Names::default();
    for item in items {
        let TraitItem::Fn(function) = item else {
            refuse_item(&item, problems);
            refused.push(item);
            continue;
        };
        let before = problems.count();
        let method = Method::parse(function.clone(), service, problems);
        let is_duplicate = names.check(&function.sig.ident, problems);
        match method {
            Some(method) if problems.count() == before => methods.push(method),
            // Drop a duplicate method, or the compiler would report it a second time.
            _ if is_duplicate => {}
            _ => refused.extend(retain_rejected_method(function).map(TraitItem::Fn)),
        }
    }
    if let Some(first) = methods.get(METHODS_MAX) {
        let count = methods.len();
        problems.at(
            &first.signature.ident,
            format!("a contract has at most {METHODS_MAX} methods, and this one has {count}: split it into two services"),
        );
    }
    TraitItems { methods, refused }
}

/// Reports an item of the trait that is not a method.
fn refuse_item(item: &TraitItem, problems: &mut Problems) {
    match item {
        TraitItem::Const(item) => problems.at(
            &item.ident,
            "a contract has no associated constants: callers know the service by its methods alone; \
             define the constant outside the trait",
        ),
        TraitItem::Type(item) => problems.at(
            &item.ident,
            "a contract has no associated types: both sides must know the same types; write the type out",
        ),
        TraitItem::Macro(item) => problems.at(
            &item.mac.path,
            "a contract cannot call macros: this attribute does not see what they expand to; write the methods out",
        ),
        other => problems.at(other, "a contract holds only methods: write `async fn name(&self, …) -> …;`"),
    }
}

/// Converts a rejected method to a form that can stay in the trait. Returns `None` if the compiler would
/// report the method's error a second time.
fn retain_rejected_method(mut function: TraitItemFn) -> Option<TraitItemFn> {
    attributes::strip_helpers(&mut function.attrs);
    parameter::all_plain_names(&function.sig).then_some(function)
}

// === impl Contract ===

impl Contract {
    /// Whether any method takes `&self`, so that calls can access the service's state concurrently.
    pub(crate) fn shares_state(&self) -> bool {
        self.methods.iter().any(|method| !method.exclusive)
    }

    /// The user's trait without the helper attributes.
    fn into_source(self) -> TokenStream {
        use quote::ToTokens as _;
        let mut declaration = self.declaration;
        declaration.items =
            self.methods.into_iter().map(|method| TraitItem::Fn(method.into_source())).collect();
        declaration.items.extend(self.refused);
        declaration.into_token_stream()
    }
}

/// The method names seen so far, keyed by the name of their enum variant.
#[derive(Default)]
struct Names(BTreeMap<String, String>);

// === impl Names ===

impl Names {
    /// Reports a clash of names. Returns whether a method with the same name already exists.
    fn check(&mut self, ident: &Ident, problems: &mut Problems) -> bool {
        let name = ident.unraw().to_string();
        let variant = method::variant_name(&name);
        let Some(other) = self.0.get(&variant) else {
            self.0.insert(variant, name);
            return false;
        };
        let is_duplicate = *other == name;
        let message = if is_duplicate {
            format!("there are two methods `{name}`, but a method is called by its name: rename one")
        } else {
            format!(
                "the methods `{other}` and `{name}` would both become the variant `{variant}`: rename one"
            )
        };
        problems.at(ident, message);
        is_duplicate
    }
}
