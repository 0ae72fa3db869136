//! Reads Rust files, and separates their product code from their test code.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    sync::{LazyLock, OnceLock},
};

use proc_macro2::{LineColumn, TokenStream, TokenTree};
use syn::{
    Meta, Token, UseTree,
    punctuated::Punctuated,
    spanned::Spanned,
    visit::{self, Visit},
};

/// Every Rust file of the repository, sorted by path.
pub(crate) static FILES: LazyLock<Vec<Source>> = LazyLock::new(read_all);

/// A Rust file. It is parsed on first use.
pub(crate) struct Source {
    /// Relative to the root of the repository.
    pub(crate) path: String,
    pub(crate) content: String,
    parsed: OnceLock<Parsed>,
}

/// A path that a file imports or spells out.
#[derive(Debug)]
pub(crate) struct Reference {
    /// The inline modules around the reference, outermost first.
    pub(crate) scope: Vec<String>,
    pub(crate) segments: Vec<String>,
    /// The exported name, if the reference is a `pub use`.
    pub(crate) exported_as: Option<String>,
}

struct Parsed {
    /// The lines of the file, with test code replaced by spaces.
    lines: Vec<String>,
    collector: Collector,
}

/// The results of a walk over a syntax tree.
#[derive(Default)]
struct Collector {
    references: Vec<Reference>,
    test_spans: Vec<(LineColumn, LineColumn)>,
    /// Modules that are declared as `#[cfg(test)] mod NAME;`.
    test_modules: BTreeSet<String>,
    scope: Vec<String>,
    /// Whether the node that is being visited has a test-only `cfg`.
    is_test: bool,
}

pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the tests are in the workspace").to_owned()
}

fn read_all() -> Vec<Source> {
    let (mut files, mut directories) = (Vec::new(), vec![root()]);
    while let Some(directory) = directories.pop() {
        let entries = fs::read_dir(&directory);
        for entry in entries.unwrap_or_else(|error| panic!("{}: {error}", directory.display())) {
            let path = entry.expect("the entry is readable").path();
            let is_hidden = path.file_name().is_some_and(|name| name.to_string_lossy().starts_with('.'));
            if path.is_dir() && !is_hidden && !path.ends_with("target") {
                directories.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let content =
                    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
                let relative = path.strip_prefix(root()).expect("the file is in the workspace");
                files.push(Source::new(&relative.to_string_lossy().replace('\\', "/"), content));
            }
        }
    }
    files.sort_by(|one, other| one.path.cmp(&other.path));
    files
}

impl Source {
    pub(crate) fn new(path: &str, content: String) -> Self {
        Self { path: path.to_owned(), content, parsed: OnceLock::new() }
    }

    /// The numbered lines of the file, without comment lines and test code.
    pub(crate) fn code(&self) -> impl Iterator<Item = (usize, &str)> {
        let lines = (1..).zip(self.parsed().lines.iter().map(String::as_str));
        lines.filter(|(_, line)| !line.trim_start().starts_with("//"))
    }

    /// The `use` declarations, and the paths that start with `crate` or `super`, outside of test code.
    pub(crate) fn references(&self) -> &[Reference] {
        &self.parsed().collector.references
    }

    /// Whether the file's module, or one of its ancestors, is declared under `#[cfg(test)]`.
    pub(crate) fn is_test_module(&self) -> bool {
        let Some((directory, name)) = self.path.trim_end_matches(".rs").rsplit_once('/') else {
            return false;
        };
        let parents = [".rs", "/lib.rs", "/main.rs"].map(|suffix| format!("{directory}{suffix}"));
        let mut parents = FILES.iter().filter(|file| parents.contains(&file.path) && file.path != self.path);
        parents.any(|parent| {
            let is_root = parent.path.ends_with("/lib.rs") || parent.path.ends_with("/main.rs");
            parent.parsed().collector.test_modules.contains(name) || (!is_root && parent.is_test_module())
        })
    }

    fn parsed(&self) -> &Parsed {
        self.parsed.get_or_init(|| {
            let tree =
                syn::parse_file(&self.content).unwrap_or_else(|error| panic!("{}: {error}", self.path));
            let mut collector = Collector::default();
            collector.visit_file(&tree);
            let blanked = |(line, text): (usize, &str)| {
                let blank = |(column, character)| {
                    let at = LineColumn { line, column };
                    let is_test =
                        collector.test_spans.iter().any(|(start, end)| (*start..*end).contains(&at));
                    if is_test { ' ' } else { character }
                };
                let has_test_code =
                    collector.test_spans.iter().any(|(start, end)| (start.line..=end.line).contains(&line));
                if has_test_code { text.chars().enumerate().map(blank).collect() } else { text.to_owned() }
            };
            Parsed { lines: (1..).zip(self.content.lines()).map(blanked).collect(), collector }
        })
    }
}

/// Whether a `cfg` predicate holds only in test builds.
fn requires_test(predicate: &Meta) -> bool {
    let Meta::List(list) = predicate else { return predicate.path().is_ident("test") };
    let operands = list.parse_args_with(Punctuated::<Meta, Token![,]>::parse_terminated);
    let operands = operands.expect("the operands of a `cfg` are predicates");
    if list.path.is_ident("any") {
        return operands.iter().all(requires_test);
    }
    !list.path.is_ident("not") && operands.iter().any(requires_test)
}

impl Collector {
    /// Visits a syntax node that can have attributes, and discards its references if it is test code. Returns
    /// whether the node is test code.
    fn node(&mut self, node: &impl Spanned, walk: impl FnOnce(&mut Self)) -> bool {
        let (outer, reference_count) = (std::mem::take(&mut self.is_test), self.references.len());
        walk(self);
        let is_test = std::mem::replace(&mut self.is_test, outer);
        if is_test {
            let span = node.span();
            self.references.truncate(reference_count);
            self.test_spans.push((span.start(), span.end()));
        }
        is_test
    }

    fn add_path(&mut self, segments: Vec<String>) {
        if segments.len() > 1 && (segments[0] == "crate" || segments[0] == "super") {
            self.references.push(Reference { scope: self.scope.clone(), segments, exported_as: None });
        }
    }

    fn add_use(&mut self, tree: &UseTree, mut segments: Vec<String>, is_export: bool) {
        let (last, alias) = match tree {
            UseTree::Path(path) => {
                segments.push(path.ident.to_string());
                return self.add_use(&path.tree, segments, is_export);
            }
            UseTree::Group(group) => {
                return group.items.iter().for_each(|tree| self.add_use(tree, segments.clone(), is_export));
            }
            UseTree::Name(name) => (name.ident.to_string(), None),
            UseTree::Rename(rename) => (rename.ident.to_string(), Some(rename.rename.to_string())),
            UseTree::Glob(_) => ("*".to_owned(), None),
        };
        segments.extend(Some(last).filter(|last| last != "self"));
        let exported_as = alias.or_else(|| segments.last().cloned()).filter(|_| is_export);
        self.references.push(Reference { scope: self.scope.clone(), segments, exported_as });
    }

    /// Finds the paths in the body of a macro, which `syn` does not parse.
    fn add_tokens(&mut self, tokens: TokenStream) {
        let (mut segments, mut colons) = (Vec::new(), 0);
        for token in tokens {
            if matches!(&token, TokenTree::Punct(punct) if punct.as_char() == ':') {
                colons += 1;
                continue;
            }
            if std::mem::take(&mut colons) != 2 || !matches!(token, TokenTree::Ident(_)) {
                self.add_path(std::mem::take(&mut segments));
            }
            match token {
                TokenTree::Ident(name) => segments.push(name.to_string()),
                TokenTree::Group(group) => self.add_tokens(group.stream()),
                TokenTree::Punct(_) | TokenTree::Literal(_) => {}
            }
        }
        self.add_path(segments);
    }
}

macro_rules! nodes_with_attributes {
    ($($visit:ident: $node:ident),*) => {$(
        fn $visit(&mut self, node: &'ast syn::$node) {
            self.node(node, |collector| visit::$visit(collector, node));
        }
    )*};
}

impl<'ast> Visit<'ast> for Collector {
    nodes_with_attributes! {
        visit_impl_item: ImplItem, visit_trait_item: TraitItem, visit_stmt: Stmt, visit_expr: Expr, visit_arm: Arm,
        visit_field: Field, visit_field_value: FieldValue, visit_field_pat: FieldPat, visit_variant: Variant,
        visit_fn_arg: FnArg, visit_generic_param: GenericParam
    }

    fn visit_item(&mut self, item: &'ast syn::Item) {
        if self.node(item, |collector| visit::visit_item(collector, item))
            && let syn::Item::Mod(module) = item
        {
            self.test_modules.insert(module.ident.to_string());
        }
    }

    fn visit_attribute(&mut self, attribute: &'ast syn::Attribute) {
        self.is_test |= attribute.path().is_ident("cfg") && requires_test(&attribute.meta);
    }

    fn visit_item_mod(&mut self, module: &'ast syn::ItemMod) {
        self.scope.push(module.ident.to_string());
        visit::visit_item_mod(self, module);
        self.scope.pop();
    }

    fn visit_item_use(&mut self, item: &'ast syn::ItemUse) {
        item.attrs.iter().for_each(|attribute| self.visit_attribute(attribute));
        self.add_use(&item.tree, Vec::new(), !matches!(item.vis, syn::Visibility::Inherited));
    }

    /// `pub(in crate::a)` is not a dependency on `a`.
    fn visit_visibility(&mut self, _: &'ast syn::Visibility) {}

    fn visit_path(&mut self, path: &'ast syn::Path) {
        self.add_path(path.segments.iter().map(|segment| segment.ident.to_string()).collect());
        visit::visit_path(self, path);
    }

    fn visit_macro(&mut self, invocation: &'ast syn::Macro) {
        self.visit_path(&invocation.path);
        self.add_tokens(invocation.tokens.clone());
    }
}

#[test]
fn test_code_is_skipped_wherever_it_is_and_the_rest_is_kept() {
    let content = r#"
        #[cfg(test)]
        mod hidden;
        use crate::{a::kept, b::{self, kept as alias}};
        #[cfg(all(test, unix))] use crate::hidden; fn kept() {}
        struct Kept { #[cfg(test)] hidden: u8, kept: u8 }
        impl Kept {
            #[cfg(test)]
            fn hidden() { crate::hidden() }
            #[cfg(any(test, feature = "x"))]
            fn kept() { #[cfg(test)] hidden(); format!("{}", crate::c::kept()) }
        }
        #[cfg(not(test))]
        fn kept() { super::kept() }
    "#;
    let source = Source::new("example.rs", content.to_owned());
    let code: String = source.code().map(|(_, line)| line).collect();
    assert!(!code.contains("hidden"), "{code}");
    assert_eq!(code.matches("kept").count(), content.matches("kept").count(), "{code}");
    let paths: Vec<_> = source.references().iter().map(|path| path.segments.join("::")).collect();
    assert_eq!(paths, ["crate::a::kept", "crate::b", "crate::b::kept", "crate::c::kept", "super::kept"]);
}
