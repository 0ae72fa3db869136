//! Methods whose signatures have no types, because a program in another language serves them.

use crate::call::Method;

/// The type of a parameter that stands for any number of arguments.
const ANY_ARGUMENTS: &str = "..";
/// The type of a parameter that callers may omit.
const OPTIONAL: &str = "Option<_>";
/// The prefix of a stream type.
const STREAM: &str = "Receiver<";

/// Whether the method is untyped, that is, whether its output is `_` or `Receiver<_>`. No Rust contract can
/// have these outputs. A one-way method is untyped if its parameters are.
pub(crate) fn is_untyped(method: &Method) -> bool {
    is_placeholder(method.output)
        || (method.one_way && method.parameters.iter().all(|parameter| is_placeholder(parameter.ty)))
}

/// Whether this is one of the types that mark a signature as untyped.
pub(crate) fn is_placeholder(ty: &str) -> bool {
    matches!(ty, "_" | OPTIONAL | "Receiver<_>")
}

/// Whether `method` is untyped and accepts a caller whose method has this `signature`. Both must send streams
/// in the same directions. The parameter names must match in order, unless `method` accepts any arguments.
/// The caller may omit optional parameters at the end.
pub(crate) fn takes(method: &Method, signature: &str) -> bool {
    let rest = signature.strip_prefix(method.name).and_then(|rest| rest.strip_prefix('('));
    let parts = rest.and_then(|rest| match method.one_way {
        true => Some((rest.strip_suffix(") one-way")?, "")),
        false => rest.split_once(") -> "),
    });
    let Some((list, output)) = parts else { return false };
    // Splitting is safe: types are spelled without white space, so no type contains these separators.
    let theirs = list.split(", ").filter_map(|parameter| parameter.split_once(": "));
    let has_upload = theirs.clone().any(|(_, ty)| ty.starts_with(STREAM));
    let mut their_names = theirs.filter(|(_, ty)| !ty.starts_with(STREAM)).map(|(name, _)| name);
    let mut ours = method.parameters.iter().filter(|parameter| !parameter.ty.starts_with(STREAM));
    let takes_any = ours.clone().any(|parameter| parameter.ty == ANY_ARGUMENTS);
    is_untyped(method)
        && (method.upload, method.download) == (has_upload, output.contains(STREAM))
        && (takes_any
            || (their_names.all(|name| ours.next().is_some_and(|parameter| parameter.name == name))
                && ours.all(|parameter| parameter.ty == OPTIONAL)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::Parameter;

    const NAMED: Method = Method {
        name: "put",
        parameters: &[Parameter { name: "a", ty: "_" }, Parameter { name: "b", ty: "_" }],
        output: "_",
        idempotent: false,
        one_way: false,
        upload: false,
        download: false,
        exclusive: false,
    };
    const ANY: Method = Method { parameters: &[Parameter { name: "args", ty: ANY_ARGUMENTS }], ..NAMED };

    #[test]
    fn an_untyped_method_accepts_any_types_but_requires_matching_names_and_streams() {
        assert!(takes(&NAMED, "put(a: u8, b: (u8,String)) -> Result<u8,String>"));
        assert!(takes(&ANY, "put() -> ()") && takes(&ANY, "put(x: u8, y: u8, z: u8) -> u8"));
        assert!(takes(&Method { upload: true, ..NAMED }, "put(a: u8, lines: Receiver<u8>, b: u8) -> u8"));
        assert!(takes(&Method { download: true, ..ANY }, "put() -> Result<Receiver<u8>,String>"));
        for other in ["put(b: u8, a: u8) -> u8", "put(a: u8) -> u8", "put(a: u8, b: u8, c: u8) -> u8"] {
            assert!(!takes(&NAMED, other), "{other}");
        }
        for other in ["put() one-way", "put() -> Receiver<u8>", "put(a: Receiver<u8>) -> u8", "puts() -> u8"]
        {
            assert!(!takes(&ANY, other), "{other}");
        }
        assert!(!takes(&Method { output: "u8", ..NAMED }, "put(a: u8, b: u8) -> u16"));
    }

    #[test]
    fn an_untyped_method_may_be_one_way_and_have_optional_parameters() {
        let parameters = &[Parameter { name: "a", ty: "_" }, Parameter { name: "b", ty: OPTIONAL }];
        let send = Method { parameters, output: "()", one_way: true, ..NAMED };
        assert!(takes(&send, "put(a: u8, b: u8) one-way") && takes(&send, "put(a: u8) one-way"));
        assert!(!takes(&send, "put(b: u8) one-way") && !takes(&send, "put(a: u8, b: u8) -> ()"));
    }
}
