//! Lets a service accept calls whose parameters are in a different order, or that omit an `Option` parameter.
//!
//! A call is not accepted if the caller has a parameter that the service lacks: the caller may depend on that
//! parameter, and another instance may support it.

use std::collections::BTreeMap;

use crate::{
    call::{Method, Parameter},
    codec::{BadArguments, Codec},
};

/// The methods whose parameters differ on a channel, by their index in the service's contract.
pub(crate) type ArgumentOrders = BTreeMap<usize, ArgumentOrder>;

/// The positions of a method's arguments in the calls on one channel.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ArgumentOrder {
    /// How many arguments the caller sends.
    sent: usize,
    /// For each parameter of the service, its position among the sent arguments. `None` if the caller omits
    /// it.
    positions: Box<[Option<usize>]>,
}

impl ArgumentOrder {
    /// Computes the argument order for a caller that declares `method` with `signature`. Returns `None` if
    /// the two signatures differ in more than the order of the parameters and omitted `Option` parameters.
    pub(crate) fn of(signature: &str, method: &Method) -> Option<Self> {
        let list = signature.strip_prefix(method.name)?.strip_prefix('(')?;
        let list = match method.one_way {
            true => list.strip_suffix(") one-way")?,
            false => list.strip_suffix(method.output)?.strip_suffix(") -> ")?,
        };
        let mut caller_parameters: Vec<&Parameter> = Vec::new();
        // Splitting is safe: types are spelled without white space, so no type contains these separators.
        for parameter in list.split(", ").filter(|_| !list.is_empty()) {
            let (name, ty) = parameter.split_once(": ")?;
            let ours = method.parameters.iter().find(|ours| ours.name == name && ours.ty == ty)?;
            if caller_parameters.contains(&ours) {
                return None;
            }
            caller_parameters.push(ours);
        }
        if !method
            .parameters
            .iter()
            .all(|ours| caller_parameters.contains(&ours) || ours.ty.starts_with("Option<"))
        {
            return None;
        }
        let is_not_stream =
            |parameter: &&Parameter| !(method.upload && parameter.ty.starts_with("Receiver<"));
        caller_parameters.retain(is_not_stream);
        let position_of = |ours: &Parameter| caller_parameters.iter().position(|their| *their == ours);
        Some(Self {
            sent: caller_parameters.len(),
            positions: method.parameters.iter().filter(is_not_stream).map(position_of).collect(),
        })
    }

    /// Reorders the caller's arguments as the service expects them.
    ///
    /// # Errors
    /// The bytes are not the arguments of the caller's signature.
    #[cold]
    pub(crate) fn arrange(&self, codec: Codec, arguments: &[u8]) -> Result<Vec<u8>, BadArguments> {
        codec.rearrange(arguments, self.sent, &self.positions)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const METHOD: Method = Method {
        name: "put",
        parameters: &[
            Parameter { name: "a", ty: "u8" },
            Parameter { name: "items", ty: "Receiver<u8>" },
            Parameter { name: "note", ty: "Option<String>" },
            Parameter { name: "b", ty: "(u8,u8)" },
        ],
        output: "u8",
        idempotent: false,
        one_way: false,
        upload: true,
        download: false,
        exclusive: false,
    };
    const REORDERED_SIGNATURE: &str = "put(items: Receiver<u8>, b: (u8,u8), a: u8) -> u8";

    #[test]
    fn other_signature_differences_yield_no_reordering() {
        assert!(ArgumentOrder::of(REORDERED_SIGNATURE, &METHOD).is_some());
        for (from, to) in [
            ("-> u8", "-> u16"),
            ("-> u8", "one-way"),
            ("a: u8", "c: u8"),
            ("a: u8", "a: i8"),
            ("a: u8", "a: u8, a: u8"),
            ("a: u8", "a: u8, more: Option<u8>"),
            (", a: u8", ""),
            ("items: Receiver<u8>, ", ""),
            ("put(", "puts("),
        ] {
            assert_eq!(
                ArgumentOrder::of(&REORDERED_SIGNATURE.replace(from, to), &METHOD),
                None,
                "{from} as {to}"
            );
        }
    }

    #[test]
    fn nested_arguments_are_reordered_intact_and_malformed_ones_are_rejected() {
        let order = ArgumentOrder::of(REORDERED_SIGNATURE, &METHOD).unwrap();
        let sent = [0x92, 0x92, 1, 2, 3];
        assert_eq!(order.arrange(Codec::Exact, &sent).unwrap(), [0x93, 3, 0xc0, 0x92, 1, 2]);
        assert_eq!(order.arrange(Codec::MessagePack, &sent).unwrap(), [0x93, 3, 0xc0, 0x92, 1, 2]);
        let by_name = br#"{"b":[1,2],"a":3}"#;
        assert_eq!(order.arrange(Codec::Json, by_name).unwrap(), by_name);
        let wrong: [&[u8]; 4] =
            [&[0x91, 3], &[0x93, 1, 2, 3], &[0x92, 1, 2, 3], &[0x92, 0xdd, 255, 255, 255, 255]];
        for bytes in (0..sent.len()).map(|cut| &sent[..cut]).chain(wrong) {
            assert!(order.arrange(Codec::Exact, bytes).is_err(), "{bytes:?}");
        }
    }
}
