//! Runs one session's calls in the mesh, and forwards their items under the session's flow control.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use futures_util::{
    FutureExt as _, StreamExt as _,
    future::{AbortHandle, Abortable, BoxFuture},
    stream::FuturesUnordered,
};
use qmesh::{Code, Failure, Outcome, Reason, Receiver, Sender, raw::RawBody};
use qmesh_ingress::Named;
use qmesh_ingress::headers::is_metadata;
use qmesh_schema::Method;

use super::{
    frame::Call,
    session::{CallResult, Session, UploadEvent},
    value,
};
use crate::dispatch::{
    call::{self, ExternalCall},
    catalog::Service,
    requested::RequestedMethod,
    shared::Shared,
    status::Status,
};

/// The calls in flight. Dropping this value cancels them.
pub(super) struct Calls {
    shared: Arc<Shared>,
    running: BTreeMap<u64, Running>,
    steps: FuturesUnordered<Abortable<BoxFuture<'static, Step>>>,
    is_draining: bool,
}

/// A call in flight. A *step* is one asynchronous operation of a call, such as reading the next item. Each of
/// the call's streams is either stored here or owned by a pending step.
#[derive(Default)]
struct Running {
    has_response_stream: bool,
    download: Option<Receiver<Bytes>>,
    upload: Option<Sender<Bytes>>,
    /// The latest step that waits for the response, or for its next item.
    response_step: Option<AbortGuard>,
    /// The latest step that passes an uploaded item to the service.
    upload_step: Option<AbortGuard>,
}

/// Aborts a step on drop.
struct AbortGuard(AbortHandle);

/// A completed step of the call `id`.
pub(super) struct Step {
    id: u64,
    progress: Progress,
}

/// The result of a step.
enum Progress {
    /// The service has responded with a stream.
    Opened(Receiver<Bytes>),
    /// The next item of the response stream, and the rest of the stream.
    Item(Bytes, Receiver<Bytes>),
    /// An uploaded item was passed to the service. Holds the sender for the next item, or `None` if the
    /// service accepts no more items.
    Uploaded(Option<Sender<Bytes>>),
    Ended(CallResult),
}

impl Calls {
    pub(super) fn new(shared: &Arc<Shared>) -> Self {
        let (running, steps) = Default::default();
        Self { shared: Arc::clone(shared), running, steps, is_draining: false }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    /// Starts a call on behalf of an authenticated caller. `named` holds the caller and the expiry time of
    /// its credentials.
    pub(super) fn begin(&mut self, call: Call, named: Named) {
        let (id, shared) = (call.id, Arc::clone(&self.shared));
        let (upload, items) = call.upload.then(|| qmesh::stream(1)).unzip();
        let first_step =
            async move { begin(&shared, &named, call, items).await.unwrap_or_else(|status| failed(&status)) };
        let response_step = Some(start_step(&self.steps, id, first_step));
        self.running.insert(id, Running { upload, response_step, ..Running::default() });
    }

    /// Starts the steps that the session allows now.
    pub(super) fn advance(&mut self, session: &mut Session) {
        for (&id, call) in &mut self.running {
            if let Some(items) = call.download.take_if(|_| session.wants_item(id)) {
                call.response_step = Some(start_step(&self.steps, id, read(items)));
            }
            if call.upload.is_some()
                && let Some(upload_event) = session.take_upload(id)
                && let Some(sender) = call.upload.take()
            {
                match upload_event {
                    UploadEvent::Item(item) => {
                        call.upload_step = Some(start_step(&self.steps, id, upload_item(sender, item)))
                    }
                    UploadEvent::End => sender.finish(),
                }
            }
        }
    }

    /// Waits for the next step to complete. Returns `None` if none is pending. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<Step> {
        loop {
            if let Ok(step) = self.steps.next().await? {
                return Some(step);
            }
        }
    }

    /// Applies a completed step to the session.
    pub(super) fn apply(&mut self, Step { id, progress }: Step, session: &mut Session) {
        let Some(call) = self.running.get_mut(&id) else { return };
        match progress {
            Progress::Opened(items) => {
                (call.has_response_stream, call.download) = (true, Some(items));
                session.open(id);
                if self.is_draining {
                    self.drain(session);
                }
            }
            Progress::Item(item, items) => {
                call.download = Some(items);
                session.item(id, item);
            }
            Progress::Uploaded(sender) => call.upload = sender,
            Progress::Ended(result) => {
                self.running.remove(&id);
                session.end(id, result);
            }
        }
    }

    /// Cancels a call, and reports `status` to the client.
    pub(super) fn fail(&mut self, id: u64, status: &Status, session: &mut Session) {
        self.apply(Step { id, progress: failed(status) }, session);
    }

    /// Starts the drain: aborts response streams, which may be endless. Other calls may finish.
    pub(super) fn drain(&mut self, session: &mut Session) {
        self.is_draining = true;
        let status = Failure::new(Outcome::Unknown, Reason::Unavailable, "the gateway is stopping").into();
        let open: Vec<_> =
            self.running.iter().filter(|(_, call)| call.has_response_stream).map(|(id, _)| *id).collect();
        for id in open {
            self.fail(id, &status, session);
        }
    }
}

fn start_step(
    steps: &FuturesUnordered<Abortable<BoxFuture<'static, Step>>>,
    id: u64,
    progress: impl Future<Output = Progress> + Send + 'static,
) -> AbortGuard {
    let (handle, registration) = AbortHandle::new_pair();
    steps.push(Abortable::new(progress.map(move |progress| Step { id, progress }).boxed(), registration));
    AbortGuard(handle)
}

async fn begin(
    shared: &Arc<Shared>,
    named: &Named,
    call: Call,
    upload: Option<Receiver<Bytes>>,
) -> Result<Progress, Status> {
    if shared.drain_started.is_cancelled() {
        return Err(Status::refusal(Code::Unavailable, "the gateway is stopping"));
    }
    // Check the caller's token or certificate only when the call starts. The call may outlive these
    // credentials, because the client may resume with a new token.
    shared.check_proof(&named.caller, &named.validity())?;
    let requested =
        RequestedMethod { shared, caller: &named.caller, service: &call.service, method: &call.method };
    let service = requested.find_service().await?;
    let method = method(&requested, &service, &call)?;
    let Call { arguments, timeout, key, traceparent, metadata, .. } = call;
    let call = ExternalCall {
        arguments,
        upload,
        timeout,
        key,
        traceparent,
        metadata,
        claims: named.claims(),
        ..ExternalCall::default()
    };
    let response =
        Box::pin(call::call(shared, &named.caller, &service, method, value::encoding(), call)).await?;
    Ok(match response.body {
        RawBody::Value(value) => Progress::Ended(CallResult::Answer(value)),
        RawBody::Items(items) => Progress::Opened(items),
    })
}

/// Looks up a call's method, and checks that the call matches it.
fn method<'a>(
    requested: &RequestedMethod<'_>,
    service: &'a Service,
    call: &Call,
) -> Result<&'a Method, Status> {
    let (name, invalid) = (&call.method, |text: String| Err(Status::refusal(Code::InvalidArgument, text)));
    let method = service.contract.method(name).ok_or_else(|| requested.no_method(service))?;
    requested.check(service, method)?;
    if let Some((key, _)) = call.metadata.iter().find(|(key, _)| !is_metadata(&key.to_ascii_lowercase())) {
        return invalid(format!("`{key}` belongs to HTTP or to the gateway: give the metadata another key"));
    }
    match (method.upload, call.upload) {
        (true, false) => invalid(format!("{name} takes a stream: pass an iterable after the arguments")),
        (false, true) => invalid(format!("{name} takes no stream")),
        _ => Ok(method),
    }
}

async fn read(mut items: Receiver<Bytes>) -> Progress {
    match items.recv().await {
        Ok(Some(item)) => Progress::Item(item, items),
        Ok(None) => Progress::Ended(CallResult::Complete),
        Err(failure) => failed(&failure.into()),
    }
}

async fn upload_item(sender: Sender<Bytes>, item: Bytes) -> Progress {
    Progress::Uploaded(sender.send(item).await.is_ok().then_some(sender))
}

fn failed(status: &Status) -> Progress {
    Progress::Ended(CallResult::Failed(value::error(status)))
}

// === impl AbortGuard ===

impl Drop for AbortGuard {
    fn drop(&mut self) {
        self.0.abort();
    }
}
