//! Checks which types can be sent: a value must own its data and have a defined encoding.

use quote::ToTokens;
use syn::visit::{self, Visit};
use syn::{Expr, Lifetime, Path, PathArguments, Type, TypePath, TypeReference};

use crate::problems::Problems;
use crate::signature;

/// The position of a type in a method, for the wording of errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Position {
    /// The type of a parameter.
    Parameter,
    /// The type that a method returns.
    Return,
}

/// Reports everything in a type that cannot be sent, at any depth.
pub(crate) fn check(ty: &Type, position: Position, problems: &mut Problems) {
    SendableCheck { position, problems }.visit_type(ty);
}

struct SendableCheck<'a> {
    position: Position,
    problems: &'a mut Problems,
}

// === impl Position ===

impl Position {
    fn verb(self) -> &'static str {
        match self {
            Self::Parameter => "take",
            Self::Return => "return",
        }
    }

    fn subject_clause(self) -> &'static str {
        match self {
            Self::Parameter => "arguments are sent",
            Self::Return => "replies are sent",
        }
    }
}

// === impl SendableCheck ===

impl<'ast> Visit<'ast> for SendableCheck<'_> {
    fn visit_type(&mut self, ty: &'ast Type) {
        match ty {
            Type::Reference(reference) => self.refuse_reference(reference),
            Type::Slice(slice) => {
                self.refuse_borrowed(ty, "a slice", &format!("Vec<{}>", signature::of(&slice.elem)))
            }
            Type::Ptr(pointer) => self.refuse_borrowed(ty, "a pointer", &signature::of(&pointer.elem)),
            Type::ImplTrait(_) => self.refuse_unencodable(ty, "`impl Trait`", "a named type"),
            Type::TraitObject(_) => self.refuse_unencodable(ty, "a trait object", "an enum or a struct"),
            Type::FnPtr(_) => self.refuse_unencodable(ty, "a function", "data that describes the action"),
            Type::Macro(_) => self.refuse_unencodable(ty, "a macro-generated type", "an explicit type"),
            Type::Infer(_) => self.refuse_unencodable(ty, "an inferred type", "an explicit type"),
            Type::Never(_) => self.refuse_unencodable(ty, "the never type", "`()`"),
            Type::Verbatim(_) => {
                self.refuse_unencodable(ty, "this type", "a struct or an enum that you name")
            }
            other => visit::visit_type(self, other),
        }
    }

    fn visit_type_path(&mut self, ty: &'ast TypePath) {
        let path = &ty.path;
        if is_stream(path) {
            self.problems.at(
                ty,
                "a stream is not allowed here: take one parameter of type `Receiver<T>`, \
                 or return `Receiver<T>` or `Result<Receiver<T>, E>`",
            );
        } else if path.is_ident("str") {
            self.refuse_borrowed(ty, "`str`", "String");
        } else if starts_with_self(path) {
            self.refuse_service(ty);
        } else {
            visit::visit_type_path(self, ty);
        }
    }

    fn visit_lifetime(&mut self, lifetime: &'ast Lifetime) {
        self.problems.at(
            lifetime,
            format!(
                "{}, so they cannot borrow: {} a type without lifetimes",
                self.position.subject_clause(),
                self.position.verb()
            ),
        );
    }

    /// Skips expressions: the length of an array is a constant, not a type.
    fn visit_expr(&mut self, _: &'ast Expr) {}
}

impl SendableCheck<'_> {
    fn refuse_reference(&mut self, reference: &TypeReference) {
        let written = signature::of(&Type::Reference(reference.clone()));
        let owned = match signature::peel(&reference.elem) {
            Type::Path(ty) if ty.path.is_ident("str") => "String".to_owned(),
            Type::Slice(slice) => format!("Vec<{}>", signature::of(&slice.elem)),
            Type::Path(ty) if starts_with_self(&ty.path) => return self.refuse_service(reference),
            other => signature::of(other),
        };
        self.refuse_borrowed(reference, &format!("`{written}`"), &owned);
    }

    fn refuse_service(&mut self, tokens: impl ToTokens) {
        let verb = self.position.verb();
        self.problems.at(tokens, format!("`Self` is the service, which cannot be sent: {verb} a named type"));
    }

    /// Reports a type that refers to data outside itself.
    fn refuse_borrowed(&mut self, tokens: impl ToTokens, written: &str, owned: &str) {
        let (subject_clause, verb) = (self.position.subject_clause(), self.position.verb());
        self.problems.at(
            tokens,
            format!("{subject_clause}, so they must own their data: {verb} `{owned}` instead of {written}"),
        );
    }

    /// Reports a type that cannot be encoded.
    fn refuse_unencodable(&mut self, tokens: impl ToTokens, what: &str, instead: &str) {
        let verb = self.position.verb();
        self.problems.at(tokens, format!("{what} cannot be encoded: {verb} {instead}"));
    }
}

/// The type of the items, if the type is a stream `Receiver<T>`.
pub(crate) fn stream_item(ty: &Type) -> Option<&Type> {
    let Type::Path(ty) = signature::peel(ty) else { return None };
    let segment = ty.path.segments.last().filter(|segment| segment.ident == "Receiver")?;
    match signature::type_arguments(&segment.arguments).as_slice() {
        [item] => Some(*item),
        _ => None,
    }
}

/// Whether a path is one end of a stream, `Receiver<T>` or `Sender<T>`. Without `<T>`, it is a user type.
fn is_stream(path: &Path) -> bool {
    path.segments.last().is_some_and(|segment| {
        (segment.ident == "Receiver" || segment.ident == "Sender")
            && matches!(segment.arguments, PathArguments::AngleBracketed(_))
    })
}

/// Whether a path begins with `Self`.
fn starts_with_self(path: &Path) -> bool {
    path.segments.first().is_some_and(|segment| segment.ident == "Self")
}
