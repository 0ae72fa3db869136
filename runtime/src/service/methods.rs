//! The methods of a running service, and the decoding of its calls. Decoding uses the service's Rust
//! contract, or its description if it has no Rust contract. The choice is made at compile time, so it adds no
//! overhead to services with a Rust contract.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use crate::{
    call::{Failure, Method, Reason},
    codec::{BadArguments, CheckingGuard, Codec, FieldNames},
    description::Description,
    service::{Contract, Ports, QueuedRawCall, Responder, ServiceCore},
};

impl ServiceCore {
    /// The methods. A method's number is its index here.
    #[inline]
    pub(crate) fn methods<C: Contract>(&self) -> &'static [Method] {
        // `FROM_RAW` is set only for a raw service, which has a description instead of a Rust contract.
        match (C::FROM_RAW, &self.described) {
            (Some(_), Some(described)) => described.methods,
            _ => C::METHODS,
        }
    }

    pub(crate) fn method_name<C: Contract>(&self, method: usize) -> &'static str {
        self.methods::<C>().get(method).map_or("", |method| method.name)
    }

    /// As [`Contract::decode`].
    #[inline]
    pub(crate) fn decode<C: Contract>(
        &self,
        method: usize,
        codec: Codec,
        arguments: &[u8],
        responder: impl FnOnce() -> Responder,
    ) -> Result<C::Call, BadArguments> {
        match C::FROM_RAW {
            None => {
                let _checked = self.check_keys::<C>(codec);
                C::decode(method, codec, arguments, responder)
            }
            Some(from) => {
                QueuedRawCall::call(self.methods::<C>(), method, codec, arguments, responder).map(from)
            }
        }
    }

    /// Like [`Contract::decode_one_way`], but a panic in `Deserialize` also becomes an error. The actor
    /// decodes some sends itself, and a peer must not be able to restart the service with a send whose
    /// decoding panics.
    #[inline(always)]
    pub(crate) fn decode_one_way<C: Contract>(
        &self,
        method: usize,
        codec: Codec,
        arguments: &[u8],
    ) -> Result<C::Call, BadArguments> {
        let decode = || match C::FROM_RAW {
            None => {
                let _checked = self.check_keys::<C>(codec);
                C::decode_one_way(method, codec, arguments)
            }
            Some(from) => QueuedRawCall::one_way(self.methods::<C>(), method, codec, arguments).map(from),
        };
        catch_unwind(AssertUnwindSafe(decode)).unwrap_or_else(|_panic| Err(BadArguments::panicked()))
    }

    /// As [`Contract::decode_stream`].
    pub(crate) fn decode_stream<C: Contract>(
        &self,
        method: usize,
        codec: Codec,
        arguments: &[u8],
        ports: &mut Ports,
    ) -> Result<C::Call, BadArguments> {
        match C::FROM_RAW {
            None => {
                let _checked = self.check_keys::<C>(codec);
                C::decode_stream(method, codec, arguments, ports)
            }
            Some(from) => {
                QueuedRawCall::with_streams(self.methods::<C>(), method, codec, arguments, ports).map(from)
            }
        }
    }

    /// Makes the JSON decoder check keys against the contract's fields, until the guard is dropped.
    #[inline]
    fn check_keys<C: Contract>(&self, codec: Codec) -> Option<CheckingGuard> {
        matches!(codec, Codec::Json).then(|| self.field_names(Description::of::<C>).apply())
    }

    #[inline(never)]
    fn field_names(&self, describe: fn() -> Description) -> &Arc<FieldNames> {
        self.field_names.get_or_init(|| Arc::new(FieldNames::of(describe().definitions.values())))
    }

    /// The failure of a call whose arguments the service cannot read.
    pub(crate) fn unreadable<C: Contract>(&self, method: usize, error: &BadArguments) -> Failure {
        let method = self.methods::<C>().get(method).map(Method::to_string).unwrap_or_default();
        let detail = format!("the service cannot read the arguments of `{method}`: {error}");
        Failure::not_executed(Reason::BadArguments, detail)
    }
}
