//! The code that `#[qmesh::service]` generates compiles in programs of every shape, with strict
//! lints.
#![deny(
    missing_docs,
    unreachable_pub,
    unused,
    unused_qualifications,
    async_fn_in_trait,
    elided_lifetimes_in_paths,
    missing_debug_implementations,
    clippy::all,
    clippy::pedantic,
    clippy::nursery
)]

use qmesh::__private::{Contract, Method, Parameter};

/// A contract that uses the names of the generated code.
pub mod hostile {
    use qmesh::Context;

    /// A contract with the same names as the generated code.
    #[qmesh::service(name = "hostile.S")]
    pub trait S {
        /// Parameters with names from the generated code.
        #[expect(clippy::too_many_arguments, reason = "each is a name of the generated code")]
        async fn call(
            &self,
            cx: &Context,
            reply: u8,
            service: String,
            call: u8,
            codec: u8,
            arguments: u8,
            method: u8,
            responder: u8,
            failure: u8,
            client: u8,
        ) -> u8;
        /// A parameter with the name of the context, which this method does not take.
        async fn send(&self, cx: String) -> Result<String, String>;
        /// A parameter with the name of a trait method.
        async fn clone(&mut self);
        /// Raw identifiers are sent without their prefix.
        async fn r#match(&self, r#type: Option<std::time::Duration>) -> (u8,);
    }
}

/// Types with names that are usual for type parameters.
pub mod letters {
    use qmesh::prelude::*;

    /// The name of a type parameter in `Serializer`.
    #[derive(Clone, Copy, Debug, Serialize, Deserialize)]
    pub struct S;

    /// The name of a type parameter in `Deserializer`.
    #[derive(Clone, Copy, Debug, Serialize, Deserialize)]
    pub struct D;

    /// A contract that uses these types in every position.
    #[qmesh::service(name = "letters.Letters")]
    pub trait Letters {
        /// In parameters and the answer.
        async fn swap(&self, s: S, d: Option<D>) -> (D, S);
        /// In streams.
        async fn each(&mut self, all: Receiver<S>) -> Receiver<D>;
    }
}

mod shapes {
    #[qmesh::service(name = "shapes.Shared", crate = ::qmesh)]
    pub(crate) trait Shared: std::fmt::Debug + Send {
        async fn only(&self);
    }

    #[qmesh::service(name = "shapes.Exclusive")]
    pub(super) trait Exclusive {
        async fn only(&mut self);
    }

    macro_rules! made_by_a_macro {
        ($visibility:vis $name:ident, $ty:ty, $service:literal) => {
            #[qmesh::service(name = $service)]
            $visibility trait $name {
                async fn echo(&self, value: $ty) -> Vec<$ty>;
            }
        };
    }
    made_by_a_macro!(pub(crate) Made, std::time::Duration, "shapes.Made");
}

fn signatures<C: Contract>() -> Vec<String> {
    C::METHODS.iter().map(ToString::to_string).collect()
}

#[test]
fn user_names_do_not_clash_with_generated_names() {
    assert_eq!(hostile::SContract::NAME, "hostile.S");
    let parameters = hostile::SContract::METHODS[0].parameters;
    assert_eq!(parameters.len(), 9, "the context is not a wire parameter");
    assert_eq!(parameters[1], Parameter { name: "service", ty: "String" });
}

#[test]
fn user_types_do_not_clash_with_generated_type_parameters() {
    assert_eq!(signatures::<letters::LettersContract>()[0], "swap(s: S, d: Option<D>) -> (D,S)");
}

#[test]
fn a_method_has_every_field_that_both_sides_compare() {
    let expected = Method {
        name: "match",
        parameters: &[Parameter { name: "type", ty: "Option<Duration>" }],
        output: "(u8,)",
        idempotent: false,
        one_way: false,
        upload: false,
        download: false,
        exclusive: false,
    };
    assert_eq!(hostile::SContract::METHODS[3], expected);
    assert!(hostile::SContract::METHODS[2].exclusive);
}

#[test]
fn contracts_may_be_private_and_made_by_macros() {
    assert_eq!(signatures::<shapes::SharedContract>(), ["only() -> ()"]);
    assert_eq!(signatures::<shapes::ExclusiveContract>(), ["only() -> ()"]);
    assert_eq!(signatures::<shapes::MadeContract>(), ["echo(value: Duration) -> Vec<Duration>"]);
}

#[test]
fn a_contract_may_be_declared_in_a_function() {
    #[qmesh::service(name = "inner.Inner")]
    trait Inner {
        async fn add(&self, left: u32, right: u32) -> u32;
    }
    #[derive(Debug)]
    struct Adder;
    impl Inner for Adder {
        #[expect(clippy::unused_async_trait_impl, reason = "this is the user's code, not generated code")]
        async fn add(&self, left: u32, right: u32) -> u32 {
            left + right
        }
    }
    drop(InnerServer::new(|| Adder));
    assert_eq!(signatures::<InnerContract>(), ["add(left: u32, right: u32) -> u32"]);
}
