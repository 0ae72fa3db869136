//! Go-style calls: resolves method names, and maps positional arguments to named parameters.

use std::sync::Arc;

use bytes::Bytes;
use heck::ToSnakeCase as _;
use qmesh::{Caller, Code};
use qmesh_schema::{Method, types::Field};
use serde_json::value::RawValue;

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

    /// Converts the arguments to a `Form::Json` object. Trailing optional parameters may be omitted. For a
    /// method from a `.proto` file, a single object is the whole request.
    ///
    /// # Errors
    /// There are too many arguments, or too few.
    pub(crate) fn parameters(&self, arguments: &[&RawValue]) -> Result<Bytes, Status> {
        let fields = &self.method().parameters.fields;
        if self.takes_all_arguments() {
            let list = serde_json::to_string(arguments).expect("raw JSON values serialize");
            return Ok(object(fields, [list.as_str()]));
        }
        if let [request] = arguments
            && request.get().starts_with('{')
            && self.takes_request()
        {
            return Ok(Bytes::copy_from_slice(request.get().as_bytes()));
        }
        let min_count = fields.iter().rposition(|field| field.required).map_or(0, |last| last + 1);
        if !(min_count..=fields.len()).contains(&arguments.len()) {
            return Err(Status::refusal(Code::InvalidArgument, self.wrong_count(min_count, arguments.len())));
        }
        Ok(object(fields, arguments.iter().map(|argument| argument.get())))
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
    fn takes_request(&self) -> bool {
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

fn object<'a>(fields: &[Field], values: impl IntoIterator<Item = &'a str>) -> Bytes {
    let mut json = vec![b'{'];
    for (field, value) in fields.iter().zip(values) {
        if json.len() > 1 {
            json.push(b',');
        }
        serde_json::to_writer(&mut json, &field.name).expect("writing a string to a Vec cannot fail");
        json.push(b':');
        json.extend_from_slice(value.as_bytes());
    }
    json.push(b'}');
    json.into()
}
