//! Rights by name. The owner decides, for the calling node and for everyone whom that node acts for.

use std::{fmt, sync::Arc};

use qmesh::{Caller, Context, Decision, NodeRef};
use serde::{Deserialize, Serialize};

use crate::error::Error;

/// The metadata entry with an [`Origin`]. It can only reduce a caller's rights, so it needs no proof.
pub(crate) const ORIGIN: &str = "replica-origin";

/// What a caller may do with a name. See [`ReplicaService::access`](crate::ReplicaService::access).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Right {
    /// Nothing.
    None,
    /// Read and watch, and show awareness in a document.
    Read,
    /// Also write, join a presence, and edit a document.
    Write,
}

pub(crate) type Access = Arc<dyn Fn(&str, &str) -> Right + Send + Sync>;

/// The call that a node passes on to an owner: `SERVICE/METHOD`, and each caller after a space.
#[derive(Clone, Debug)]
pub(crate) struct Origin(Arc<str>);

impl Origin {
    pub(crate) fn new<'a>(
        service: &str,
        method: &str,
        callers: impl IntoIterator<Item = &'a Caller>,
    ) -> Self {
        let start = format!("{service}/{method}");
        Self(callers.into_iter().fold(start, |text, caller| format!("{text} {caller}")).into())
    }

    pub(crate) fn of(cx: &Context, service: &str, method: &str) -> Self {
        Self::new(service, method, [cx.caller()].into_iter().chain(cx.on_behalf_of()))
    }

    /// The caller who started the call.
    pub(crate) fn caller(&self) -> &str {
        self.0.rsplit(' ').next().unwrap_or_default()
    }
}

/// Returns the lowest right of all callers, if it is at least `needed`.
pub(crate) fn check(access: &Access, cx: &Context, name: &str, needed: Right) -> Result<Right, Error> {
    let mut origin = cx.metadata().get(ORIGIN).unwrap_or_default().split(' ');
    let call = origin.next().unwrap_or_default();
    let direct: Vec<_> = [cx.caller()].into_iter().chain(cx.on_behalf_of()).map(Caller::to_string).collect();
    let mut lowest = Right::Write;
    for caller in origin.clone().rev().chain(direct.iter().map(String::as_str)) {
        lowest = lowest.min(access(caller, name));
        if lowest < needed {
            let verb = if needed == Right::Write { "write" } else { "read" };
            return Err(Error::Denied(format!("{caller} has no right to {verb} {name:?}")));
        }
    }
    origin.try_for_each(|caller| check_rules(&cx.node_ref(), caller, call)).map(|()| lowest)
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
        f.write_str(&self.0)
    }
}
