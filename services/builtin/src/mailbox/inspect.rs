//! `mailbox.Inspect`: mailboxes, their dead letters and their problems, for operators.
//!
//! Any instance lists all mailboxes. It forwards a client's request about one mailbox to the instance that has it,
//! on that client's behalf, so the rules of both apply.

pub(super) mod detail;
mod findings;
mod list;

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use qmesh::{
    CallError, Code, Context, Outcome, Reason, Server, ServiceClient as _, Status,
    identity::Role,
    inspect::{Finding, Inspection, Request, View, count},
};
use tokio::time::timeout;

use self::list::Listing;
use crate::{
    inspection::{only_operators, warning},
    mailbox::{
        MailboxError, NodeReport, SERVICE,
        access::{Operators, Rights, console_node},
        instance::Instance,
        names::{Name, Side},
        report::CurrentInstance,
    },
};

/// How long the view of one mailbox waits for its instance and store.
const VIEW_TIMEOUT: Duration = Duration::from_millis(2500);
/// Timeout for the list of an instance that has just sent its report.
const LIST_TIMEOUT: Duration = Duration::from_secs(1);
/// The metadata entry that counts how often a call was forwarded.
const FORWARDS: &str = "mailbox-forwards";
/// Maximum forwards of a call: to a mailbox's owner, and on to its stand-in.
const FORWARDS_MAX: u8 = 2;

/// The mailboxes of the mesh, for operators. Each method also needs the named method of `mailbox.Mailbox`.
#[qmesh::service(name = "mailbox.Inspect", internal, advice = "use `qmesh inspect`")]
pub(super) trait Inspect {
    /// Shows all mailboxes (`overview`), or the dead letters of the one that the path names (`peek`).
    #[idempotent]
    async fn inspect(&self, cx: &Context, request: Request) -> Result<View, Status>;

    /// Returns the problems of all instances (`overview`).
    #[idempotent]
    async fn findings(&self, cx: &Context) -> Result<Vec<Finding>, Status>;

    /// Requeues the dead letters of a mailbox, or those with this id (`retry`).
    async fn retry(&self, cx: &Context, mailbox: String, id: Option<String>) -> Result<String, Status>;

    /// Deletes the dead letters of a mailbox (`purge`).
    async fn purge(&self, cx: &Context, mailbox: String) -> Result<String, Status>;

    /// Between instances: returns this instance's totals, and its part of a page (`report`).
    #[idempotent]
    async fn list(&self, cx: &Context, request: Request) -> Result<Listing, Status>;
}

#[derive(Clone)]
struct Handler {
    instance: CurrentInstance,
    operators: Operators,
}

pub(super) fn server(
    instance: CurrentInstance,
    operators: Operators,
) -> Server<InspectContract, impl Inspect> {
    let handler = Handler { instance, operators };
    let server = InspectServer::new(move || handler.clone()).version(qmesh_ingress::BUILT_IN_VERSION);
    server.inspection(Inspection::shared("Mailboxes")).authorize(only_operators)
}

// === impl Handler ===

impl Inspect for Handler {
    async fn inspect(&self, cx: &Context, request: Request) -> Result<View, Status> {
        let (name, letter) = match request.segments()[..] {
            [] => return self.all_mailboxes(cx, &request).await,
            [name] => (name, None),
            [name, letter] => (name, Some(detail::parse_seq(letter).ok_or_else(|| request.not_found())?)),
            _ => return Err(request.not_found()),
        };
        let (instance, (mailbox, rights)) = (self.admit(cx, "peek")?, self.rights(cx, name)?);
        let view = async {
            let local = match letter {
                None => detail::mailbox(cx, &instance, mailbox, &rights, &request).await,
                Some(seq) => detail::dead_letter(&instance, mailbox, &rights, seq).await,
            };
            or_forward(cx, local, |owner, forwards| {
                owner.inspect(request.clone()).metadata(FORWARDS, forwards).fail_fast()
            })
            .await
        };
        let why = match timeout(VIEW_TIMEOUT, Box::pin(view)).await {
            Ok(Err(Status { code: Code::Unavailable | Code::Unknown, message })) => message,
            Ok(result) => return result,
            Err(_late) => "its node or its store did not answer".to_owned(),
        };
        Ok(View::new(format!("Mailbox {mailbox}")).note(warning(format!("It cannot be read now: {why}"))))
    }

    async fn findings(&self, cx: &Context) -> Result<Vec<Finding>, Status> {
        Ok(findings::find(&self.admit(cx, "overview")?.overview().await))
    }

    async fn retry(&self, cx: &Context, mailbox: String, id: Option<String>) -> Result<String, Status> {
        let (instance, (mailbox, rights)) = (self.admit(cx, "retry")?, self.rights(cx, &mailbox)?);
        let retried = instance.retry(mailbox, id.as_deref(), &rights).await;
        let reply = retried.map(|number| format!("Requeued {}.", count(number, "dead letter")));
        or_forward(cx, reply, |owner, forwards| {
            owner.retry(mailbox, id).metadata(FORWARDS, forwards).fail_fast()
        })
        .await
    }

    async fn purge(&self, cx: &Context, mailbox: String) -> Result<String, Status> {
        let (instance, (mailbox, rights)) = (self.admit(cx, "purge")?, self.rights(cx, &mailbox)?);
        let purged = instance.purge(mailbox, Side::Dead, &rights).await;
        let reply = purged.map(|number| format!("Deleted {}.", count(number, "dead letter")));
        or_forward(cx, reply, |owner, forwards| owner.purge(mailbox).metadata(FORWARDS, forwards).fail_fast())
            .await
    }

    async fn list(&self, cx: &Context, request: Request) -> Result<Listing, Status> {
        Ok(Listing::of(cx.node(), &self.admit(cx, "report")?.rows(), &request))
    }
}

impl Handler {
    /// Returns the instance, if the caller may call this method of the main service.
    fn admit(&self, cx: &Context, method: &str) -> Result<Arc<Instance>, Status> {
        cx.admit(SERVICE, method)?;
        self.instance.lock().upgrade().ok_or_else(|| status(cx, &MailboxError::Moving))
    }

    /// Returns the name without `.dead`, and the operator's rights to that mailbox.
    fn rights<'a>(&self, cx: &Context, name: &'a str) -> Result<(&'a str, Rights), Status> {
        let rights = Name::parse(name).and_then(|name| Ok((name.mailbox, self.operators.rights(cx, name)?)));
        rights.map_err(|error| status(cx, &error))
    }

    async fn all_mailboxes(&self, cx: &Context, request: &Request) -> Result<View, Status> {
        let reports = self.admit(cx, "overview")?.overview().await;
        let listings = join_all(reports.iter().map(|report| listing(cx, report, request))).await;
        Ok(list::view(&reports, &listings))
    }
}

/// Lists from an instance's report, unless that omits mailboxes.
async fn listing(cx: &Context, report: &NodeReport, request: &Request) -> Listing {
    let NodeReport { node, mailboxes, unlisted, .. } = report;
    let mut listing = Listing::of(node, mailboxes, request);
    if *unlisted > 0 {
        match cx
            .client::<InspectClient>()
            .at(node)
            .list(request.clone())
            .timeout(LIST_TIMEOUT)
            .fail_fast()
            .await
        {
            Ok(complete) => return complete,
            Err(why) => {
                listing.omission =
                    Some(format!("The {unlisted} emptiest mailboxes of {node} are omitted: {why}"))
            }
        }
    }
    listing
}

/// Returns the local result, or repeats a client's call at the instance that has the mailbox. A node cannot be
/// spoken for, so it gets the redirect. `call` gets the value of [`FORWARDS`].
async fn or_forward<T, F: Future<Output = Result<T, CallError<Status>>>>(
    cx: &Context,
    local: Result<T, MailboxError>,
    call: impl FnOnce(InspectClient, String) -> F,
) -> Result<T, Status> {
    let node = match local {
        Err(MailboxError::Elsewhere(node)) if cx.original_caller().role() == Role::Client => node,
        local => return local.map_err(|error| status(cx, &error)),
    };
    let forwards: u8 = cx.metadata().get(FORWARDS).and_then(|it| it.parse().ok()).unwrap_or(0);
    if forwards >= FORWARDS_MAX {
        return Err(status(cx, &MailboxError::Moving));
    }
    let owner = cx.client::<InspectClient>().on_behalf_of(cx.original_caller()).at(&node);
    call(owner, (forwards + 1).to_string()).await.map_err(|error| match error {
        CallError::Service(status) => status,
        CallError::Failed(failure) => {
            let Status { code, message } = status(cx, &failure.into());
            Status::new(code, format!("the mailbox is on {node}: {message}"))
        }
    })
}

fn status(cx: &Context, error: &MailboxError) -> Status {
    let code = match error {
        MailboxError::Refused(why) => {
            let advice = match console_node(cx) {
                Some(node) => format!(
                    "start the mailboxes with `--trust-console {node}`, or `MailboxService::consoles`"
                ),
                None if cx.on_behalf_of().is_none() => {
                    "name an owner or a receiver with `--as NAME`".to_owned()
                }
                None => {
                    format!("connect with `--node {}`, as an owner or a receiver (`--as NAME`)", cx.node())
                }
            };
            return Status::new(Code::PermissionDenied, format!("{why}; {advice}"));
        }
        MailboxError::Failed(failure) if failure.reason() == Reason::Refused => Code::PermissionDenied,
        MailboxError::Invalid(_) => Code::InvalidArgument,
        MailboxError::Full(_) => Code::ResourceExhausted,
        MailboxError::Elsewhere(_) => Code::FailedPrecondition,
        _ if error.outcome() == Outcome::Unknown => Code::Unknown,
        _ => Code::Unavailable,
    };
    Status::new(code, error.to_string())
}
