//! The methods of a running service, and the decoding of its calls. Decoding uses the service's Rust
//! contract, or its description if it has no Rust contract.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use crate::{
    call::{Failure, Method, Reason},
    codec::{BadArguments, CheckingGuard, Codec, FieldNames},
    service::{AnyCall, Ports, Responder, ServiceCore, contract::erased::Encoded},
    task::user_code::{self, Entered},
};

impl ServiceCore {
    pub(crate) fn method_name(&self, method: usize) -> &'static str {
        self.methods.get(method).map_or("", |method| method.name)
    }

    /// Records that this thread runs the program's code for a call of this method.
    #[inline]
    pub(crate) fn enter_user_code(&self, method: usize) -> Option<Entered> {
        Some(user_code::enter(self.service_address(), &self.methods.get(method)?.name))
    }

    /// As [`Contract::decode`](super::Contract::decode).
    #[inline]
    pub(crate) fn decode(
        &self,
        method: usize,
        codec: Codec,
        arguments: &[u8],
        responder: impl FnOnce() -> Responder,
    ) -> Result<AnyCall, BadArguments> {
        let _running = self.enter_user_code(method);
        let (_checked, mut responder) = (self.check_keys(codec), Some(responder));
        let responder = &mut || responder.take().expect("a call has one responder")();
        (self.contract.decode)(Encoded { methods: self.methods, method, codec, arguments }, responder)
    }

    /// As [`Contract::decode_one_way`](super::Contract::decode_one_way).
    #[inline]
    pub(crate) fn decode_one_way(
        &self,
        method: usize,
        codec: Codec,
        arguments: &[u8],
    ) -> Result<AnyCall, BadArguments> {
        self.decode_one_way_with(method, codec, arguments, self.contract.decode_one_way)
    }

    /// Decodes a one-way send with `decode`. A panic in `Deserialize` becomes an error: the actor decodes
    /// some sends itself, and a peer must not be able to restart the service with a send whose decoding
    /// panics.
    #[inline(always)]
    pub(super) fn decode_one_way_with<T>(
        &self,
        method: usize,
        codec: Codec,
        arguments: &[u8],
        decode: impl FnOnce(Encoded<'_>) -> Result<T, BadArguments>,
    ) -> Result<T, BadArguments> {
        let _running = self.enter_user_code(method);
        let decode = || {
            let _checked = self.check_keys(codec);
            decode(Encoded { methods: self.methods, method, codec, arguments })
        };
        catch_unwind(AssertUnwindSafe(decode)).unwrap_or_else(|_panic| Err(BadArguments::panicked()))
    }

    /// As [`Contract::decode_stream`](super::Contract::decode_stream).
    pub(crate) fn decode_stream(
        &self,
        method: usize,
        codec: Codec,
        arguments: &[u8],
        ports: &mut Ports,
    ) -> Result<AnyCall, BadArguments> {
        let _running = self.enter_user_code(method);
        let _checked = self.check_keys(codec);
        (self.contract.decode_stream)(Encoded { methods: self.methods, method, codec, arguments }, ports)
    }

    /// Makes the JSON decoder check keys against the contract's fields, until the guard is dropped.
    #[inline]
    fn check_keys(&self, codec: Codec) -> Option<CheckingGuard> {
        (matches!(codec, Codec::Json) && !self.contract.is_raw).then(|| self.field_names().apply())
    }

    #[inline(never)]
    fn field_names(&self) -> &Arc<FieldNames> {
        let collect = || Arc::new(FieldNames::of((self.contract.describe)().definitions.values()));
        self.field_names.get_or_init(collect)
    }

    /// The failure of a call whose arguments the service cannot read.
    pub(crate) fn unreadable(&self, method: usize, error: &BadArguments) -> Failure {
        let method = self.methods.get(method).map(Method::to_string).unwrap_or_default();
        let detail = format!("the service cannot read the arguments of `{method}`: {error}");
        Failure::not_executed(Reason::BadArguments, detail)
    }
}
