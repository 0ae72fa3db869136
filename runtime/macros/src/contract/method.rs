//! One method of a contract.

use heck::ToUpperCamelCase as _;
use quote::format_ident;
use syn::ext::IdentExt as _;
use syn::token::Semi;
use syn::{Attribute, FnArg, Generics, Ident, Receiver, ReceiverKind, Safety, Signature, TraitItemFn};

use super::attributes::MethodAttributes;
use super::parameter::{Parameter, Parameters};
use super::{Output, output, parameter};
use crate::marks::Marks;
use crate::problems::Problems;

/// Method names that the client uses itself.
const RESERVED: [&str; 2] = ["local", "pinned"];

/// A method that callers can call over the mesh.
#[derive(Debug)]
pub(crate) struct Method {
    /// The user's attributes, without the helper attributes.
    pub(crate) attributes: Vec<Attribute>,
    /// The signature as the user wrote it.
    pub(crate) signature: Signature,
    /// The semicolon that ends the method.
    pub(crate) semi: Semi,
    /// The name that callers send.
    pub(crate) name: String,
    /// The name of the method's variant in the generated call enum.
    pub(crate) variant: Ident,
    /// The name of the generated struct that holds the arguments.
    pub(crate) arguments: Ident,
    /// The arguments that are sent to the service.
    pub(crate) parameters: Vec<Parameter>,
    /// Whether the handler takes the context of the call.
    pub(crate) context: bool,
    /// The return type.
    pub(crate) output: Output,
    /// Whether the handler runs alone (`&mut self`).
    pub(crate) exclusive: bool,
    /// Whether a call with an unknown outcome may be retried.
    pub(crate) idempotent: bool,
    /// Whether the method is a one-way send.
    pub(crate) one_way: bool,
    /// Whether the handler blocks its thread.
    pub(crate) blocking: bool,
    pub(crate) marks: Marks,
}

// === impl Method ===

impl Method {
    /// Reads a method. Returns `None`, after reporting why, if it is unusable.
    pub(crate) fn parse(function: TraitItemFn, service: &Ident, problems: &mut Problems) -> Option<Self> {
        let parsed_attributes = MethodAttributes::parse(function.attrs, problems);
        let signature = function.sig;
        // `#[async_trait]` above `#[qmesh::service]` has already rewritten the method.
        if signature.generics.lifetimes().any(|parameter| parameter.lifetime.ident == "async_trait") {
            let text = "a contract has plain `async fn` methods: remove `#[async_trait]` from the trait and its impls";
            problems.at(&signature.ident, text);
            return None;
        }
        if let Some(body) = &function.default {
            problems.at(
                body,
                "a method of a contract has no default body: a caller cannot know whether a service replaced it; \
                 end the method with `;`",
            );
        }
        check_qualifiers(&signature, problems);
        check_generics(&signature.generics, problems);
        let name = signature.ident.unraw().to_string();
        let variant = check_name(&signature.ident, &name, problems);
        let exclusive = check_receiver(&signature, problems);
        let Parameters { context, sent } = Parameters::parse(&signature, problems);
        let output = Output::parse(&signature.output, parsed_attributes.one_way.is_some(), problems);
        // The upload is the stream that the caller sends, if any.
        let upload = sent.iter().find(|parameter| parameter.item.is_some());
        check_stream_conflicts(&parsed_attributes, upload, output.as_ref(), problems);
        let variant = variant?;
        let method = Self {
            marks: parsed_attributes.marks,
            attributes: parsed_attributes.rest,
            arguments: format_ident!("{}{}Arguments", service, variant),
            name,
            variant,
            parameters: sent,
            context,
            output: output?,
            exclusive: exclusive?,
            idempotent: parsed_attributes.idempotent.is_some(),
            one_way: parsed_attributes.one_way.is_some(),
            blocking: parsed_attributes.blocking.is_some(),
            semi: function.semi_token.unwrap_or_default(),
            signature,
        };
        if method.marks.0.contains_key("writes")
            && (method.exclusive || method.one_way || method.is_streaming())
        {
            let text = "`#[writes]` is for a `&self` method with a reply and no stream: remove it";
            problems.at(&method.signature.ident, text);
        }
        if method.is_deferred() && method.is_streaming() {
            let text = "a method with a stream cannot return `Later`: return a stream, and send the answer as its item";
            problems.at(&method.signature.output, text);
        }
        Some(method)
    }

    /// Whether the handler returns a `Later`.
    pub(crate) fn is_deferred(&self) -> bool {
        output::deferred_type(&self.signature.output).is_some()
    }

    /// The canonical spelling of the return type that callers see.
    pub(crate) fn spell_output(&self) -> String {
        let written = &self.signature.output;
        output::deferred_type(written)
            .map_or_else(|| crate::signature::of_return(written), crate::signature::of)
    }

    /// The parameters that are not streams. They are sent together, before any stream items.
    pub(crate) fn values(&self) -> impl Iterator<Item = &Parameter> {
        self.parameters.iter().filter(|parameter| parameter.item.is_none())
    }

    /// The stream that the caller sends.
    pub(crate) fn upload(&self) -> Option<&Parameter> {
        self.parameters.iter().find(|parameter| parameter.item.is_some())
    }

    /// Whether the method takes or returns a stream.
    pub(crate) fn is_streaming(&self) -> bool {
        self.upload().is_some() || self.output.item.is_some()
    }

    /// The method as the user wrote it, without the helper attributes.
    pub(crate) fn into_source(self) -> TraitItemFn {
        TraitItemFn {
            attrs: self.attributes,
            modifiers: syn::FnModifiers::default(),
            sig: self.signature,
            default: None,
            semi_token: Some(self.semi),
        }
    }
}

/// Reports helper attributes that conflict with streams: a streaming call cannot be one-way and is never
/// retried.
fn check_stream_conflicts(
    parsed_attributes: &MethodAttributes,
    upload: Option<&Parameter>,
    output: Option<&Output>,
    problems: &mut Problems,
) {
    if let (Some(attribute), Some(_)) = (&parsed_attributes.one_way, upload) {
        problems.at(
            attribute,
            "a one-way method takes no stream, because the caller would not learn that the stream failed: remove `#[oneway]`",
        );
    }
    let streams = upload.is_some() || output.is_some_and(|output| output.item.is_some());
    if let (Some(attribute), true) = (&parsed_attributes.idempotent, streams) {
        problems.at(
            attribute,
            "a call with streams cannot be retried, because its items are consumed: remove `#[idempotent]`",
        );
    }
}

/// The name of the variant for a method.
pub(crate) fn variant_name(method: &str) -> String {
    method.to_upper_camel_case()
}

fn check_qualifiers(signature: &Signature, problems: &mut Problems) {
    if let Some(constness) = &signature.constness {
        problems.at(constness, "a method of a contract cannot be const: it runs elsewhere; remove `const`");
    }
    if let Safety::Unsafe(_) | Safety::Safe(_) = &signature.safety {
        problems.at(
            &signature.safety,
            "a method of a contract cannot be unsafe: a remote caller cannot guarantee anything; remove the qualifier",
        );
    }
    if let Some(abi) = &signature.abi {
        problems.at(abi, "a method of a contract has no ABI: it is called over the mesh; remove `extern`");
    }
    if let Some(variadic) = &signature.variadic {
        problems.at(
            variadic,
            "a method of a contract takes a fixed list of parameters: remove `...` or take a `Vec`",
        );
    }
    if signature.asyncness.is_none() {
        let name = &signature.ident;
        problems.at(
            signature.fn_token,
            format!(
                "a method of a contract must be async, because its reply comes from another task: write `async fn {name}`"
            ),
        );
    }
}

fn check_generics(generics: &Generics, problems: &mut Problems) {
    if generics.params.iter().any(|parameter| !matches!(parameter, syn::GenericParam::Lifetime(_))) {
        problems.at(
            generics,
            "a method of a contract cannot be generic: it needs a fixed wire format; use concrete types",
        );
    } else if !generics.params.is_empty() {
        problems.at(
            generics,
            "a method of a contract has no lifetimes: arguments and replies are sent, so they cannot borrow; \
             take and return owned types",
        );
    }
    if let Some(clause) = &generics.where_clause {
        problems.at(
            clause,
            "a method of a contract has no where clause: its types are known; \
             write bounds of the service as supertraits of the contract",
        );
    }
}

/// Returns the name of the method's enum variant. Reports reserved names, and names that form no valid
/// variant.
fn check_name(ident: &Ident, name: &str, problems: &mut Problems) -> Option<Ident> {
    if RESERVED.contains(&name) {
        problems.at(
            ident,
            format!("the name `{name}` is reserved for the client itself: give this method another name"),
        );
    }
    let mut variant = syn::parse_str::<Ident>(&variant_name(name)).ok();
    match &mut variant {
        Some(variant) => variant.set_span(ident.span()),
        None => problems.at(
            ident,
            format!(
                "the name `{name}` does not convert to a valid CamelCase variant name: \
                 start it with a letter and avoid keywords"
            ),
        ),
    }
    variant
}

/// Returns whether the receiver is `&mut self`. Returns `None`, after reporting why, if the receiver is
/// missing or invalid.
fn check_receiver(signature: &Signature, problems: &mut Problems) -> Option<bool> {
    const CHOICE: &str = "write `&self` to run concurrently, or `&mut self` to run exclusively";
    let Some(FnArg::Receiver(receiver)) = signature.inputs.first() else {
        problems.at(&signature.ident, format!("a method of a contract needs a receiver: {CHOICE}"));
        return None;
    };
    parameter::refuse_attributes(&receiver.attrs, problems);
    let Receiver { kind: ReceiverKind::Reference(_, lifetime, mutability), .. } = receiver else {
        problems.at(receiver, format!("a method of a contract must take `self` by reference: {CHOICE}"));
        return None;
    };
    if let Some(lifetime) = lifetime {
        problems.at(lifetime, format!("the receiver cannot have a lifetime: {CHOICE}"));
    }
    Some(mutability.is_some())
}
