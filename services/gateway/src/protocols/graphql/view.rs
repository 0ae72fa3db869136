//! The schema as one caller sees it: the methods of the catalog that the rules allow.

use std::sync::Arc;

use bytes::Bytes;
use qmesh::Code;
use qmesh_schema::graphql::Schema;

use super::{checker::Checker, error::Error};
use crate::dispatch::{catalog::Service, status::Status};

/// For each service, whether the caller may call each of its methods.
pub(super) type Permissions = Vec<Vec<bool>>;

/// The schema for one set of permissions. Callers with the same permissions share a view.
pub(super) struct View {
    /// An id that is unique within the gateway.
    pub(super) number: u64,
    pub(super) schema: Schema,
    pub(super) checker: Checker,
    /// The services, at the indexes that the schema refers to.
    pub(super) services: Vec<Arc<Service>>,
    /// The names of the visible services as JSON, which is the value of the GraphQL field `services`.
    pub(super) names: Bytes,
}

impl View {
    pub(super) fn new(
        number: u64,
        services: Vec<Arc<Service>>,
        permissions: &Permissions,
    ) -> Result<Self, Error> {
        let contracts: Vec<_> = services.iter().map(|service| &service.contract).collect();
        let schema = Schema::new(&contracts, |contract, method| permissions[contract][method]);
        let checker = Checker::new(&schema).map_err(|error| {
            Error::from(&Status::refusal(Code::Internal, format!("the schema is not valid: {error}")))
        })?;
        let visible =
            contracts.iter().zip(permissions).filter(|(_, permissions)| permissions.contains(&true));
        let names: serde_json::Value = visible.map(|(contract, _)| contract.name()).collect();
        Ok(Self { number, schema, checker, services, names: names.to_string().into() })
    }
}
