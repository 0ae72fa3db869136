//! Reviews a traffic policy, and signs and submits its changes.

use qmesh_transport::{Authority, PolicySignatureError};

use crate::{
    control::{
        diagnosis::Source,
        policy::TOO_OLD,
        query::{Answer, Query},
        questions::QUERY_TIMEOUT,
    },
    node::known_policy::{ORPHANED, Rejection, Transfer},
    policy::{
        Change, ChangeError, Policy, Remark,
        canary::Progress,
        document::{Document, Revision},
        review::Inventory,
    },
    report::policy::{CanaryState, Drained, PolicyStatus},
    time::duration::millis,
};

/// Maximum attempts to change the policy while others change it too.
const CHANGE_ATTEMPTS_MAX: usize = 8;

/// Signs a change and submits it to a node. Returns the new policy's number, or `None` if nothing has changed.
pub(crate) async fn change<S: Source<Error: ToString>>(
    source: &mut S,
    authority: &Authority,
    change: &Change,
    now_ms: u64,
) -> Result<Option<u64>, ChangeError> {
    let mut ask =
        async |query| source.ask_node(query).await.map_err(|error| ChangeError::Refused(error.to_string()));
    // A mesh that has lost its policy has lost its revocations too, and a new file ends its lockout.
    if matches!(change, Change::Apply(_))
        && let Some(list) = authority.revocations()?
        && let Answer::Failed(failure) = ask(Query::Revoke { list: list.text().to_owned() }).await?
    {
        return Err(ChangeError::Refused(failure.detail().to_owned()));
    }
    for _ in 0..CHANGE_ATTEMPTS_MAX {
        let Answer::Policy(Transfer { number, digest, policy, is_orphaned, verdicts }) =
            ask(Query::Policy { known: 0 }).await?
        else {
            return Err(ChangeError::Refused(format!("the node cannot take a policy: {TOO_OLD}")));
        };
        let is_apply = matches!(change, Change::Apply(_));
        if is_orphaned && !is_apply {
            return Err(ChangeError::Refused(ORPHANED.to_owned()));
        }
        let current = policy.map(|text| authority.read_policy(&text)).transpose();
        let current = current.map_err(|error: PolicySignatureError| {
            ChangeError::Refused(format!("this authority cannot change the mesh's policy: {error}"))
        })?;
        let mut document: Document = current
            .as_ref()
            .map(|signed| serde_json::from_str(signed.content()))
            .transpose()?
            .unwrap_or_default();
        // A new file is numbered by time, so that it wins even if this node has missed a policy. Any other
        // change then loses, so that a drain cannot bring an older file back.
        let number = number.saturating_add(1).max(if is_apply { now_ms } else { 0 });
        let has_old_signer = current.is_some_and(|signed| signed.authority() != authority.root_id());
        if !document.change(change, number, now_ms)? && !has_old_signer {
            return Ok(None);
        }
        let has_aborted = verdicts.iter().any(|verdict| verdict.progress == Progress::Aborted);
        if has_aborted
            && matches!(change, Change::Apply(_) | Change::Undo)
            && let Answer::PolicyStatus(status) = ask(Query::PolicyStatus).await?
        {
            for instance in released(&status, &document) {
                if is_apply {
                    return Err(ChangeError::ReleasesAbortedCanary(instance));
                }
                // Nothing may prevent an undo.
                document.drained.insert(instance);
            }
        }
        let policy = authority.sign_policy(number, &document.encode()?)?.text().to_owned();
        match ask(Query::SetPolicy { policy, replaces: digest }).await? {
            Answer::Accepted(true) => return Ok(Some(number)),
            Answer::Accepted(false) => {}
            Answer::Failed(failure) => return Err(ChangeError::Refused(failure.detail().to_owned())),
            _ => return Err(ChangeError::Refused("the node sent an unexpected response".to_owned())),
        }
    }
    Err(ChangeError::Refused(Rejection::Conflict.to_string()))
}

/// The instances of aborted canaries that a new document no longer keeps out of use.
fn released(status: &PolicyStatus, document: &Document) -> Vec<Drained> {
    let Ok(Revision { policy, .. }) = document.current() else { return Vec::new() };
    let aborted = status.canaries.iter().filter(|it| it.state == CanaryState::Aborted);
    let removed = aborted.filter(|it| !policy.sets_share(&it.service, &it.version));
    let instances = removed.flat_map(|it| it.instances.iter().map(move |node| (node, &it.service)));
    let in_use =
        instances.filter(|(node, service)| !document.drained.iter().any(|it| it.covers(node, service)));
    in_use.map(|(node, service)| Drained::service(node, service)).collect()
}

/// Finds the names in a policy that match nothing in the mesh, and the rules that cannot work.
pub(crate) async fn review<S: Source>(source: &mut S, policy: &Policy) -> Result<Vec<Remark>, S::Error> {
    let mut mesh = Inventory::default();
    if let Answer::Nodes(nodes) = source.ask_node(Query::Nodes).await? {
        mesh.nodes = nodes.into_iter().map(|node| node.name).collect();
    }
    if let Answer::Services(services) = source.ask_node(Query::Services).await? {
        mesh.services = services;
    }
    for service in mesh.services.iter().map(|service| &service.name).filter(|name| policy.names(name)) {
        // The methods of a service that gives no description are not checked.
        let query = Query::Describe { service: service.clone(), timeout_ms: millis(QUERY_TIMEOUT) };
        if let Answer::Description(description) = source.ask_node(query).await? {
            mesh.descriptions.insert(service.clone(), *description);
        }
    }
    Ok(policy.review(&mesh))
}
