//! The line that the compiler quotes if an implementation of a contract has `#[async_trait]`.

/// Declares the trait of a contract.
#[doc(hidden)]
#[macro_export]
macro_rules! __contract_trait {
    ($($declaration:tt)*) => {
        #[$crate::__private::lifetime_hint(
            "remove #[async_trait] from the impl: a contract has plain `async fn` methods, without lifetimes"
        )]
        $($declaration)*
    };
}
