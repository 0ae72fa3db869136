//! Go-style calls: resolves method names, and checks positional arguments.

use std::sync::Arc;

use heck::ToSnakeCase as _;
use qmesh::{Caller, Code};
use qmesh_schema::Method;

use crate::dispatch::{catalog::Service, requested::RequestedMethod, shared::Shared, status::Status};

/// The type name, in a description, of a variadic parameter that receives all arguments as a list.
const ALL_ARGUMENTS: &str = "..";

/// A method that a caller may call.
pub(crate) struct ResolvedMethod {
    pub(crate) service: Arc<Service>,
    /// The method's index in the contract.
    index: usize,
}

/// Finds a method by any of its names, such as `GetURL` for `get_url`, and checks the rules.
///
/// # Errors
/// If no rule allows the call, that is the error, whether or not the method exists. Otherwise, fails if the
/// service is unavailable or the method does not exist (`Code::Unimplemented`).
pub(crate) async fn find(
    shared: &Shared,
    caller: &Caller,
    service: &str,
    method: &str,
) -> Result<ResolvedMethod, Status> {
    let requested = RequestedMethod { shared, caller, service, method };
    let service = requested.find_service().await?;
    let contract = &service.contract;
    let known = contract.method(method).or_else(|| contract.method(&method.to_snake_case()));
    let known = known.ok_or_else(|| match requested.rust_only(&service) {
        Some(why) => requested.missing(Status::refusal(Code::FailedPrecondition, why)),
        None => requested.no_method(&service),
    })?;
    requested.check(&service, known)?;
    let index = contract.methods().iter().position(|method| method.name == known.name);
    Ok(ResolvedMethod { index: index.expect("the method was found in this contract"), service })
}

impl ResolvedMethod {
    pub(crate) fn method(&self) -> &Method {
        &self.service.contract.methods()[self.index]
    }

    /// Checks the number of arguments. Trailing optional parameters may be omitted.
    ///
    /// # Errors
    /// There are too many arguments, or too few.
    pub(crate) fn check_count(&self, given: usize) -> Result<(), Status> {
        let fields = &self.method().parameters.fields;
        let min_count = fields.iter().rposition(|field| field.required).map_or(0, |last| last + 1);
        if !(min_count..=fields.len()).contains(&given) {
            return Err(Status::refusal(Code::InvalidArgument, self.wrong_count(min_count, given)));
        }
        Ok(())
    }

    /// Whether the only parameter is the list of all arguments.
    pub(crate) fn takes_all_arguments(&self) -> bool {
        let (described, name) = (&self.service.contract.description().methods, &*self.method().name);
        let described = described.iter().find(|method| method.name == name);
        described
            .is_some_and(|method| matches!(&method.parameters[..], [only] if only.ty.rust == ALL_ARGUMENTS))
    }

    /// Whether the parameters are the fields of a Protobuf request message. If the request is a well-known
    /// type, it appears as one required parameter instead.
    pub(crate) fn takes_request(&self) -> bool {
        self.service.contract.description().protobuf.is_some()
            && self.method().parameters.fields.iter().all(|field| !field.required)
    }

    fn wrong_count(&self, min_count: usize, given: usize) -> String {
        let Method { name, parameters, upload, .. } = self.method();
        let wanted = match parameters.fields.len() {
            0 => "no arguments".to_owned(),
            1 if min_count == 1 => "1 argument".to_owned(),
            max_count if min_count == max_count => format!("{max_count} arguments"),
            max_count => format!("{min_count} to {max_count} arguments"),
        };
        let fields: Vec<_> =
            parameters.fields.iter().map(|field| format!("{}: {}", field.name, field.ty)).collect();
        let stream = if *upload { " before its stream" } else { "" };
        format!("{name}({}) takes {wanted}{stream}, and got {given}", fields.join(", "))
    }
}
