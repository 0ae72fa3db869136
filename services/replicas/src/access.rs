//! Rights by name. The owner decides, for the calling node and for everyone whom that node acts for.

use std::{fmt, sync::Arc};

use qmesh::{Caller, Context, NodeRef, identity::Role, server::Decision};
use serde::{Deserialize, Serialize};

use crate::error::Error;

/// The metadata entry with an [`Origin`]. It can only reduce a caller's rights, so it needs no proof.
pub(crate) const ORIGIN: &str = "replica-origin";
/// The metadata entry in which a node passes on the authorizer's decision about the origin. See [`grant`].
pub(crate) const GRANT: &str = "replica-grant";

/// What a caller may do with a name. See [`ReplicaService::access`](crate::ReplicaService::access).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Right {
    /// Nothing.
    None,
    /// Read and watch, join a presence, and show awareness in a document.
    Read,
    /// Also write a map, and edit a document.
    Write,
}

/// How an owner finds a caller's right.
#[derive(Clone)]
pub(crate) struct Access {
    pub(crate) right: RightByName,
    /// Whether a client also needs a [`GRANT`].
    pub(crate) needs_grant: bool,
}

type RightByName = Arc<dyn Fn(&str, &str) -> Right + Send + Sync>;

/// The call that a node passes on to an owner.
#[derive(Clone)]
pub(crate) struct Origin {
    /// `SERVICE/METHOD`, and each caller after a space.
    text: Arc<str>,
    /// The claims of the last caller's JWT, as JSON. Only the authorizer gets them.
    pub(crate) claims: Option<Arc<str>>,
}

impl Origin {
    pub(crate) fn new<'a>(
        service: &str,
        method: &str,
        callers: impl IntoIterator<Item = &'a Caller>,
        claims: Option<Arc<str>>,
    ) -> Self {
        let start = format!("{service}/{method}");
        Self {
            text: callers.into_iter().fold(start, |text, caller| format!("{text} {caller}")).into(),
            claims,
        }
    }

    pub(crate) fn of(cx: &Context, service: &str, method: &str) -> Self {
        let claims = qmesh_ingress::replicas::claims(cx).map(Arc::from);
        Self::new(service, method, [cx.caller()].into_iter().chain(cx.on_behalf_of()), claims)
    }

    /// The caller who started the call.
    pub(crate) fn caller(&self) -> &str {
        self.text.rsplit(' ').next().unwrap_or_default()
    }
}

/// Returns the lowest right of all callers, if it is at least `needed`.
pub(crate) fn check(access: &Access, cx: &Context, name: &str, needed: Right) -> Result<Right, Error> {
    let mut origin = cx.metadata().get(ORIGIN).unwrap_or_default().split(' ');
    let call = origin.next().unwrap_or_default();
    let direct: Vec<_> = [cx.caller()].into_iter().chain(cx.on_behalf_of()).map(Caller::to_string).collect();
    let mut lowest = Right::Write;
    for caller in origin.clone().rev().chain(direct.iter().map(String::as_str)) {
        lowest = lowest.min((access.right)(caller, name));
        if access.needs_grant && caller.starts_with("client/") {
            lowest = lowest.min(granted(cx)?);
        }
        if lowest < needed {
            let verb = if needed == Right::Write { "write" } else { "read" };
            return Err(Error::Denied(format!("{caller} has no right to {verb} {name:?}")));
        }
    }
    origin.try_for_each(|caller| check_rules(&cx.node_ref(), caller, call)).map(|()| lowest)
}

/// Encodes the value of [`GRANT`]. `None` means that the node knows no authorizer.
pub(crate) const fn grant(right: Option<Right>) -> &'static str {
    match right {
        None => "unasked",
        Some(Right::None) => "none",
        Some(Right::Read) => "read",
        Some(Right::Write) => "write",
    }
}

/// Reads [`GRANT`]. A node gains nothing by forging it, because its clients have at most its own right.
fn granted(cx: &Context) -> Result<Right, Error> {
    let is_from_node = cx.caller().role() == Role::Node && cx.on_behalf_of().is_none();
    let Some(text) = cx.metadata().get(GRANT).filter(|_| is_from_node) else {
        return Err(Error::Denied(
            "this call has bypassed the authorizer; use a gateway of the owners' version".to_owned(),
        ));
    };
    let right = [Right::None, Right::Read, Right::Write].into_iter().find(|it| grant(Some(*it)) == text);
    right.ok_or_else(|| Error::Unavailable("the authorizer is not known yet; try again".to_owned()))
}

/// Applies this node's rules to a client's call that another node has served.
fn check_rules(node: &NodeRef, caller: &str, call: &str) -> Result<(), Error> {
    let client = caller.strip_prefix("client/").and_then(Caller::outside);
    let (service, method) = call.split_once('/').unwrap_or_default();
    if client.is_some_and(|client| node.decide(&client, service, method) != Decision::Allow) {
        return Err(Error::Denied(format!("the rules of {} do not let {caller} call {call}", node.name())));
    }
    Ok(())
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Omits the claims, which are personal data.
impl fmt::Debug for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
