//! One call from a peer: looks up its method, calls the service, and sends the response.

use std::sync::Arc;

use bytes::Bytes;
use qmesh::{
    Code, Failure,
    raw::{RawAnswer, RawBody},
};
use qmesh_ingress::budget::{Reservation, Shortage};
use qmesh_qtalk::{Call, Codec, HandlerError, Peer};
use qmesh_schema::{Format, types::Type};

use super::{arguments, offers::Offers, session::SessionState, streams, values};
use crate::dispatch::{
    call::{self, AnswerFormat, Encoding, ExternalCall},
    positional::{self, ResolvedMethod},
    requested::RequestedMethod,
    shared::Shared,
    status::Status,
};

/// Maximum length of a selector, which is qtalk's name for a method path. A call with a longer selector fails
/// with `not found`.
const SELECTOR_BYTES_MAX: usize = 512;

/// A call whose method is known and allowed.
pub(super) struct Exchange {
    pub(super) state: Arc<SessionState>,
    pub(super) resolved: ResolvedMethod,
}

/// The memory of a response or an item that the peer may never read.
pub(super) struct Unwritten {
    _reservations: [Reservation; 2],
}

/// Serves a call, unless the peer cancels it first. Fails if the response could not be delivered.
pub(super) async fn answer(state: Arc<SessionState>, call: Call) -> Result<(), HandlerError> {
    tokio::select! {
        biased;
        () = call.cancelled() => Ok(()),
        result = Box::pin(run(state, call)) => result,
    }
}

async fn run(state: Arc<SessionState>, mut call: Call) -> Result<(), HandlerError> {
    // `offers` holds the services and callbacks that the peer provides. It is dropped when the session
    // closes.
    let Some(offers) = state.offers.upgrade() else {
        return Ok(call.fail("not sent: the session is closing").await?);
    };
    let (peer, selector, frame) = (call.peer(), call.selector(), call.arguments());
    let control_result = offers.handle_control_call(&state, peer, selector, frame).await;
    let prepared = match control_result {
        Some(Ok(())) => return Ok(call.answer(&()).await?),
        Some(Err(text)) => Err(text),
        None => Exchange::begin(state, &offers, peer, selector, frame).await,
    };
    drop(offers);
    let (exchange, arguments) = match prepared {
        Ok(prepared) => prepared,
        Err(text) => return Ok(call.fail(&text).await?),
    };
    let method = exchange.resolved.method();
    if !method.upload {
        call.discard_input();
    }
    if method.upload || method.download {
        return Box::pin(streams::run(Arc::new(exchange), arguments, call)).await;
    }
    let frames = exchange.call(arguments).await.and_then(|response| match response.body {
        RawBody::Value(value) => Ok(exchange.return_values(value)?),
        RawBody::Items(_) => unreachable!("only a method that returns a stream has items"),
    });
    let frames =
        frames.and_then(|frames| Ok((exchange.reserve(frames.iter().map(Bytes::len).sum())?, frames)));
    match frames {
        Ok((unwritten, frames)) => {
            call.answer_frames(&frames).await?;
            exchange.state.release_when_flushed(unwritten);
            Ok(())
        }
        Err(status) => Ok(call.fail(&status.message_with_outcome()).await?),
    }
}

impl Exchange {
    /// Looks up the method, and converts the arguments. The error is the message for the peer.
    async fn begin(
        state: Arc<SessionState>,
        offers: &Offers,
        peer: &Peer,
        selector: &str,
        frame: &Bytes,
    ) -> Result<(Self, ExternalCall), String> {
        let (shared, authenticated) = (&state.listener_state.shared, &state.authenticated);
        let refused = |status: Status| status.message_with_outcome();
        if shared.drain_started.is_cancelled() {
            return Err(refused(Status::refusal(Code::Unavailable, "the gateway is stopping")));
        }
        // The caller's credentials must still be valid.
        shared.check_proof(&authenticated.caller, &authenticated.validity()).map_err(refused)?;
        let not_found =
            || format!("not found: {}", &selector[..selector.floor_char_boundary(SELECTOR_BYTES_MAX)]);
        let names = selector.strip_prefix('/').and_then(|path| path.rsplit_once('/'));
        let (service, method) =
            names.filter(|_| selector.len() <= SELECTOR_BYTES_MAX).ok_or_else(not_found)?;
        let (caller, service) = (&authenticated.caller, &service.replace('/', "."));
        let resolved =
            positional::find(shared, caller, service, method).await.map_err(|status| match status.code {
                Code::Unimplemented => {
                    not_found() + &RequestedMethod { shared, caller, service, method }.suggestion()
                }
                _ => refused(status),
            })?;
        let arguments =
            arguments::parameters(&resolved, state.listener_state.settings.codec, frame).map_err(refused)?;
        let arguments = offers.callbacks.replace_functions(&state, &resolved, peer, arguments);
        let arguments = Box::pin(arguments).await.map_err(refused)?;
        let (validity, claims) = (authenticated.validity(), authenticated.claims());
        let call = ExternalCall { arguments, validity, claims, ..ExternalCall::default() };
        Ok((Self { state, resolved }, call))
    }

    pub(super) fn shared(&self) -> &Arc<Shared> {
        &self.state.listener_state.shared
    }

    pub(super) fn codec(&self) -> Codec {
        self.state.listener_state.settings.codec
    }

    /// Makes the call in the mesh.
    pub(super) async fn call(&self, call: ExternalCall) -> Result<RawAnswer, Status> {
        let (caller, resolved) = (&self.state.authenticated.caller, &self.resolved);
        Box::pin(call::call(
            self.shared(),
            caller,
            &resolved.service,
            resolved.method(),
            self.encoding(),
            call,
        ))
        .await
    }

    /// The formats of the call's values. The chunks of a raw stream are passed as CBOR byte strings.
    fn encoding(&self) -> Encoding {
        let (method, format) = (self.resolved.method(), values::format(self.codec()));
        let of_items = |item: Option<&Type>| {
            if item.is_some_and(|ty| self.is_raw(ty)) { Format::GoCbor } else { format }
        };
        let answer = AnswerFormat::Plain(of_items(method.download.then_some(&method.answer)));
        Encoding { upload: of_items(method.upload_item.as_ref()), answer, ..format.into() }
    }

    /// Whether a stream of this item type is sent as raw bytes.
    pub(super) fn is_raw(&self, item: &Type) -> bool {
        *item == Type::Bytes && !self.state.listener_state.settings.frames_bytes
    }

    /// Encodes a response as frames.
    pub(super) fn return_values(&self, value: Bytes) -> Result<Vec<Bytes>, Failure> {
        let method = self.resolved.method();
        if method.one_way {
            return Ok(vec![self.codec().null()]);
        }
        values::return_values(self.codec(), &method.answer, value)
    }

    /// Reserves memory for outgoing bytes, and for the session's copy of them.
    pub(super) fn reserve(&self, bytes: usize) -> Result<Unwritten, Failure> {
        let (memory, caller) = (&self.shared().memory, &self.state.authenticated.caller);
        let frames = memory.reserve_response(caller, bytes)?;
        let copy = memory.account(caller).reserve(bytes + size_of::<Unwritten>());
        let copy = copy.map_err(|why| Shortage { bytes, why }.undeliverable())?;
        Ok(Unwritten { _reservations: [frames, copy] })
    }
}
