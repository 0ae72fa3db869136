//! Access control for mailboxes.

use std::sync::Arc;

use qmesh::{Cause, Code, Context, directory::NodeRecord, identity::Role, server::Decision};
use qmesh_ingress::Disclosure;
use serde::{Deserialize, Serialize};

use crate::{
    mailbox::{MailboxError, SERVICE, names::Name},
    pattern::{any_matches, check_callers},
    topics::check_short_filter,
};

/// Maximum entries in each list of a mailbox's settings. Longer lists are rejected.
const ENTRIES_MAX: usize = 64;

/// A mailbox's access rules and topic subscriptions, set by its owner. Callers are written `node/NAME` or
/// `client/NAME`, with an optional trailing `*`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Settings {
    /// Callers that may receive, peek, purge and retry, in addition to the owner.
    pub receivers: Vec<String>,
    /// Callers that may send, in addition to the owner. If the list is empty, every mesh member may send.
    pub senders: Vec<String>,
    /// Topic filters. The mailbox stores every message published to a matching topic.
    pub topics: Vec<String>,
}

/// An external client on whose behalf a listener calls. Only nodes that serve mailboxes may pass this value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acting {
    pub(crate) caller: String,
    /// Whether the listener's rule lets the caller receive from the mailbox.
    pub(crate) may_receive: bool,
}

/// Callers that the operator has made owners of mailboxes.
#[derive(Clone, Debug)]
pub(super) struct Owners {
    pub(super) callers: Vec<String>,
    pub(super) mailboxes: Vec<String>,
}

/// The nodes that the operator allows to host mailboxes. An empty list allows every node.
#[derive(Clone, Debug, Default)]
pub(super) struct Instances(pub(super) Vec<String>);

/// The nodes that may act for an external client: the instances, and nodes that the operator trusts.
#[derive(Clone, Debug)]
pub(super) struct Gateways {
    pub(super) instances: Instances,
    pub(super) trusted: Vec<String>,
}

/// Who may open a mailbox in the console or with `qmesh inspect`.
#[derive(Clone, Debug)]
pub(super) struct Operators {
    pub(super) gateways: Gateways,
    pub(super) owners: Vec<Owners>,
    /// The nodes whose consoles count as owners.
    pub(super) consoles: Vec<String>,
}

/// A caller's permissions for one mailbox, before the mailbox's settings are applied.
#[derive(Clone, Debug)]
pub(super) struct Rights {
    /// `node/NAME` or `client/NAME`.
    pub(super) caller: String,
    is_owner: bool,
    /// Whether a listener's rule lets the caller receive, regardless of the mailbox's settings.
    may_receive: bool,
    /// Set for a client that a listener acts for, which may not learn the limits of the node.
    disclosure: Option<Arc<Disclosure>>,
}

impl Settings {
    /// Allows these callers to receive.
    #[must_use]
    pub fn receiver(mut self, callers: impl Into<String>) -> Self {
        self.receivers.push(callers.into());
        self
    }

    /// Restricts sending to these callers. Call it again to allow more callers.
    #[must_use]
    pub fn sender(mut self, callers: impl Into<String>) -> Self {
        self.senders.push(callers.into());
        self
    }

    /// Subscribes the mailbox to the topics of a filter.
    #[must_use]
    pub fn topic(mut self, filter: impl Into<String>) -> Self {
        self.topics.push(filter.into());
        self
    }

    pub(super) fn check(&self) -> Result<(), MailboxError> {
        if [&self.receivers, &self.senders, &self.topics].iter().any(|list| list.len() > ENTRIES_MAX) {
            return Err(MailboxError::Invalid(format!(
                "a list in the settings may have at most {ENTRIES_MAX} entries"
            )));
        }
        let mut callers = self.receivers.iter().chain(&self.senders);
        callers.try_for_each(|pattern| check_callers(pattern)).map_err(MailboxError::Invalid)?;
        let topics = self.topics.iter().try_for_each(|filter| check_short_filter(filter));
        topics.map_err(|why| MailboxError::Invalid(why.to_string()))
    }

    pub(super) fn allow_sender(&self, caller: &str) -> bool {
        self.senders.is_empty() || any_matches(&self.senders, caller)
    }
}

impl Instances {
    /// Whether a node serves mailboxes and is allowed to.
    pub(super) fn is_instance(&self, record: &NodeRecord) -> bool {
        record.service(SERVICE).is_some() && self.allow(&record.name)
    }

    pub(super) fn allow(&self, node: &str) -> bool {
        self.0.is_empty() || any_matches(&self.0, &format!("node/{node}"))
    }

    fn is_caller_an_instance(&self, cx: &Context) -> bool {
        cx.node_ref()
            .directory()
            .snapshot()
            .node(cx.caller().id())
            .is_some_and(|record| self.is_instance(record))
    }

    /// Returns the caller's name, if it is an instance calling on its own behalf.
    pub(super) fn caller<'a>(&self, cx: &'a Context) -> Result<&'a str, MailboxError> {
        let (name, is_node) = (cx.caller().name(), cx.caller().role() == Role::Node);
        if !is_node || cx.on_behalf_of().is_some() || !self.allow(name) {
            return Err(MailboxError::Refused(format!("only the instances of {SERVICE} may call this")));
        }
        // A real instance may not be in the directory yet, so return an error that makes the caller retry.
        if self.is_caller_an_instance(cx) { Ok(name) } else { Err(MailboxError::Moving) }
    }
}

impl Gateways {
    /// Authorizes a call of `method`, and returns the caller to act for: the calling node, or the client
    /// behind a trusted gateway.
    pub(super) fn acting(&self, cx: &Context, method: &str) -> Result<Acting, MailboxError> {
        let (node, client) = (cx.caller().to_string(), cx.on_behalf_of());
        if let Some(client) = client
            && !any_matches(&self.trusted, &node)
            && !self.instances.is_caller_an_instance(cx)
        {
            return Err(MailboxError::Refused(format!(
                "{node} calls on behalf of {client}, but the mailboxes of {} do not trust it as a gateway; \
                 start them with `--trust-gateway {node}`, or `MailboxService::gateways`",
                cx.node()
            )));
        }
        let caller = client.map_or(node, ToString::to_string);
        if cx.decide_for(SERVICE, method) != Decision::Allow {
            cx.report_refusal(SERVICE, method);
            let through = client.map(|_| format!(" through {}", cx.caller())).unwrap_or_default();
            return Err(MailboxError::Refused(format!("{caller} may not call {SERVICE}/{method}{through}")));
        }
        cx.count_call(SERVICE, method, 0)?;
        Ok(Acting { caller, may_receive: false })
    }
}

impl Operators {
    /// Returns the operator's rights, unless an untrusted node speaks for the operator.
    pub(super) fn rights(&self, cx: &Context, name: Name<'_>) -> Result<Rights, MailboxError> {
        let (caller, operator) = (cx.caller(), cx.original_caller());
        let is_trusted_console = console_node(cx).is_some_and(|node| any_matches(&self.consoles, &node));
        let is_verified = cx.on_behalf_of().is_none()
            || (is_trusted_console && caller.id() == operator.id())
            || self.gateways.instances.is_caller_an_instance(cx);
        if !is_verified {
            return Err(MailboxError::Refused(format!(
                "{caller} calls for {operator}, whom a mailbox cannot verify"
            )));
        }
        let rights = Rights::by_name(operator.to_string(), name, &self.owners);
        Ok(Rights { is_owner: rights.is_owner || is_trusted_console, ..rights })
    }
}

/// Returns `node/NAME` if the operator is that node's console, which has the node's id.
pub(super) fn console_node(cx: &Context) -> Option<String> {
    let console =
        Some(cx.original_caller()).filter(|it| it.role() == Role::Client && it.name() == "console")?;
    cx.node_ref().directory().snapshot().node(console.id()).map(|record| format!("node/{}", record.name))
}

/// The error for a node that acts for another caller but is not a mailbox instance. A real instance also gets
/// this error until that instance appears in the called node's directory.
pub(super) fn unverified_caller_error(caller: &str, instance: &str) -> MailboxError {
    MailboxError::Refused(format!(
        "{caller} calls for another caller, whom a mailbox cannot verify; connect to {instance} itself"
    ))
}

/// Checks that the caller is an operator: `client/cli`, or an owner of all mailboxes.
pub(super) fn check_operator(cx: &Context, owners: &[Owners]) -> Result<(), MailboxError> {
    let caller = cx.caller().to_string();
    let owns_all = |owners: &Owners| owners.mailboxes == ["*"] && any_matches(&owners.callers, &caller);
    if cx.on_behalf_of().is_none() && (caller == "client/cli" || owners.iter().any(owns_all)) {
        return Ok(());
    }
    Err(MailboxError::Refused("only client/cli and the owners of all mailboxes may do this".to_owned()))
}

/// Checks that the caller of a variant of `send` may also call `send` itself, and counts its first message.
pub(super) fn check_may_send(cx: &Context) -> Result<(), MailboxError> {
    if cx.decide("send") == Decision::Allow {
        return Ok(cx.count_call(SERVICE, "send", 0)?);
    }
    cx.report_refusal(SERVICE, "send");
    Err(MailboxError::Refused(format!("{} may not call {SERVICE}/send", cx.caller())))
}

impl Rights {
    /// The permissions of the caller, or of the client that an instance acts for.
    pub(super) fn of(
        cx: &Context,
        name: Name<'_>,
        acting: Option<Acting>,
        owners: &[Owners],
        instances: &Instances,
    ) -> Result<Self, MailboxError> {
        let is_external = acting.as_ref().is_some_and(|acting| acting.caller.starts_with("client/"));
        let disclosure = is_external.then(|| Disclosure::of(&cx.node_ref()));
        let (caller, may_receive) = match (acting, cx.on_behalf_of()) {
            (None, None) => (cx.caller().to_string(), false),
            (Some(Acting { caller, may_receive }), None) if instances.is_caller_an_instance(cx) => {
                (caller, may_receive)
            }
            (None, Some(client)) if instances.is_caller_an_instance(cx) => (client.to_string(), false),
            _ => return Err(unverified_caller_error(&cx.caller().to_string(), cx.node())),
        };
        Ok(Self { may_receive, disclosure, ..Self::by_name(caller, name, owners) })
    }

    fn by_name(caller: String, name: Name<'_>, owners: &[Owners]) -> Self {
        let grants_ownership = |owners: &Owners| {
            any_matches(&owners.callers, &caller) && any_matches(&owners.mailboxes, name.mailbox)
        };
        let is_owner = caller.split_once('/').is_some_and(|(_, caller_name)| caller_name == name.owner())
            || owners.iter().any(grants_ownership);
        Self { caller, is_owner, may_receive: false, disclosure: None }
    }

    /// The rights of a node that publishes to a topic to which the mailbox has subscribed.
    pub(super) fn of_publisher(node: &str) -> Self {
        Self { caller: format!("node/{node}"), is_owner: true, may_receive: false, disclosure: None }
    }

    pub(super) const fn is_owner(&self) -> bool {
        self.is_owner
    }

    /// Returns the error about a limit of the node as the caller may read it. The released format of that error has
    /// no place for a [`Cause`], so a listener could not tell it from a limit of the caller's mailbox.
    pub(super) fn disclose_node_limit(&self, error: MailboxError) -> MailboxError {
        match (&self.disclosure, error) {
            (Some(disclosure), MailboxError::Full(why)) => {
                let code = Some(Code::ResourceExhausted);
                MailboxError::Full(disclosure.marked_message(Some(Cause::Internal), code, &why))
            }
            (_, error) => error,
        }
    }

    pub(super) fn check_send(&self, mailbox: &str, settings: &Settings) -> Result<(), MailboxError> {
        self.check(settings.allow_sender(&self.caller), "send to", mailbox)
    }

    pub(super) fn check_receive(&self, mailbox: &str, settings: &Settings) -> Result<(), MailboxError> {
        self.check(self.may_receive || any_matches(&settings.receivers, &self.caller), "read", mailbox)
    }

    pub(super) fn check_owner(&self, mailbox: &str) -> Result<(), MailboxError> {
        self.check(false, "configure", mailbox)
    }

    /// Fails unless `is_allowed` is set or the caller owns the mailbox.
    fn check(&self, is_allowed: bool, action: &str, mailbox: &str) -> Result<(), MailboxError> {
        if is_allowed || self.is_owner {
            return Ok(());
        }
        let caller = &self.caller;
        let refusal = format!("{caller} may not {action} the mailbox {mailbox}");
        // The copies of a program have such names, and a copy on another host owns nothing by default.
        let program = caller.strip_prefix("node/").and_then(|node| node.split('.').next());
        Err(MailboxError::Refused(if program == mailbox.split('/').next() {
            format!("{refusal}; start the node that stores it with `--owner {caller}={mailbox}`")
        } else {
            refusal
        }))
    }
}
