//! Authentication of external clients, from the crate `qmesh-ingress`. Every listener takes [`Callers`].

pub use qmesh_ingress::{
    Callers, CallersError, Following, JwtIssuer, Lapsed, Named, Unnamed, Validity, check_proof,
};
#[doc(hidden)]
pub use qmesh_ingress::{Share, Shares};
