//! Converts the methods of a contract to the messages that open a channel.

use crate::{
    call::Method,
    wire::messages::{OpenMethod, OpenedMethod},
};

/// The methods of a contract in the caller's request.
pub(crate) fn to_request(contract: &[Method]) -> Vec<OpenMethod> {
    contract
        .iter()
        .map(|method| OpenMethod { name: method.name.to_owned(), signature: method.to_string() })
        .collect()
}

/// Describes a method for the service's response. Omits the name and the signature, which the caller knows.
pub(crate) fn to_answer(method: &Method) -> OpenedMethod {
    OpenedMethod {
        one_way: method.one_way,
        idempotent: method.idempotent,
        upload: method.upload,
        download: method.download,
        ..OpenedMethod::default()
    }
}

/// Describes a method to a caller that asked for all methods.
pub(crate) fn describe(method: &Method) -> OpenedMethod {
    OpenedMethod { name: method.name.to_owned(), signature: method.to_string(), ..to_answer(method) }
}
