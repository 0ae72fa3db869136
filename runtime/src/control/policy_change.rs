//! Reviews a traffic policy, and signs and submits its changes.

use qmesh_transport::{Credentials, PolicySignatureError, RevocationList, Right};

use crate::{
    control::{
        diagnosis::Source,
        query::{Answer, Query},
        questions::QUERY_TIMEOUT,
    },
    policy::{
        Change, ChangeError, ChangeRequest, Policy, Remark, SavedPolicy, Signer,
        canary::Verdicts,
        edit::Edit,
        in_force::InForce,
        review::Inventory,
        signed::{Text, Texts, check_right},
        state::{ORPHANED, Rejection, Transfer},
    },
    time::duration::millis,
};

/// Maximum size of what the root CA signs, as JSON. A larger change is refused.
const CHECKPOINT_BYTES_MAX: usize = 760 * 1024;
/// Maximum attempts to change the policy while others change it too.
const CHANGE_ATTEMPTS_MAX: usize = 8;

/// Signs a change and submits it to a node. Returns the new policy's number, or `None` if nothing has changed.
pub(crate) async fn change<S: Source<Error: ToString>>(
    source: &mut S,
    request: ChangeRequest<'_>,
    now_ms: u64,
) -> Result<Option<u64>, ChangeError> {
    check_rights(request)?;
    let mut ask =
        async |query| source.ask_node(query).await.map_err(|error| ChangeError::Refused(error.to_string()));
    for _ in 0..CHANGE_ATTEMPTS_MAX {
        let Answer::Policy(known) = ask(Query::Policy { known: 0, texts: 0 }).await? else {
            return Err(unexpected_response());
        };
        if known.is_orphaned && !matches!(request.change, Change::Apply(_) | Change::Restore(_)) {
            return Err(ChangeError::Refused(ORPHANED.to_owned()));
        }
        let list = match request.signer {
            Signer::Root(authority) => authority.revocations(),
            Signer::Operator(_) => Ok(None),
        };
        let is_apply = matches!(request.change, Change::Apply(_) | Change::Restore(_));
        let list = match list {
            // A damaged list does not keep an urgent change from a mesh that has its state.
            Err(error) if !is_apply || known.policy.is_some() || !known.others.is_empty() => {
                tracing::warn!(target: "qmesh::runtime", %error, "the CA's revocations cannot be read");
                None
            }
            list => list?,
        };
        // A mesh that has lost its policy has lost its revocations too, and a new file ends its lockout.
        if let Some(list) = list.as_ref().filter(|_| is_apply)
            && let Answer::Failed(failure) = ask(Query::Revoke { list: list.text().to_owned() }).await?
        {
            return Err(ChangeError::Refused(failure.detail().to_owned()));
        }
        let texts = verify(request.signer, &known, list.as_slice())?;
        let Some((number, policy)) = sign(request, &known, &texts, now_ms)? else {
            return Ok(None);
        };
        match ask(Query::SetPolicy { policy, replaces: known.digest, texts: known.texts }).await? {
            Answer::Accepted(true) => return Ok(Some(number)),
            Answer::Accepted(false) => {}
            Answer::Failed(failure) => return Err(ChangeError::Refused(failure.detail().to_owned())),
            _ => return Err(unexpected_response()),
        }
    }
    Err(ChangeError::Refused(Rejection::Conflict.to_string()))
}

/// Reads the policy that a node obeys, with its state.
pub(crate) async fn save<S: Source<Error: ToString>>(
    source: &mut S,
    credentials: &Credentials,
    now_ms: u64,
) -> Result<Option<SavedPolicy>, ChangeError> {
    let answer = source.ask_node(Query::Policy { known: 0, texts: 0 }).await;
    let Answer::Policy(known) = answer.map_err(|error| ChangeError::Refused(error.to_string()))? else {
        return Err(unexpected_response());
    };
    if known.has_orphans {
        return Err(ChangeError::Refused(ORPHANED.to_owned()));
    }
    let mut texts = Vec::new();
    for text in known.policy.iter().chain(&known.others) {
        let signed =
            credentials.read_change(text).map_err(|error| ChangeError::Refused(error.to_string()))?;
        texts.push(Text::read(signed)?);
    }
    let texts = Texts::of(texts);
    texts.check_readable()?;
    Ok(SavedPolicy::of(&InForce::new(texts.number(), &texts.entries, &verdicts_of(&known), now_ms)?))
}

fn unexpected_response() -> ChangeError {
    ChangeError::Refused("the node sent an unexpected response".to_owned())
}

fn verdicts_of(known: &Transfer) -> Verdicts {
    known.verdicts.iter().map(|it| ((it.service.clone(), it.rollout), it.clone())).collect()
}

/// Refuses early what the nodes would refuse, even if it would change nothing.
fn check_rights(ChangeRequest { signer, change, .. }: ChangeRequest<'_>) -> Result<(), ChangeError> {
    let Signer::Operator(operator) = signer else { return Ok(()) };
    let check = |right| check_right(operator.grant(), right);
    match change {
        Change::Apply(_) | Change::Undo => check(Right::Policy),
        Change::Restore(saved) if !saved.drained.is_empty() => {
            check(Right::Policy).and_then(|()| check(Right::Drain))
        }
        Change::Restore(_) => check(Right::Policy),
        Change::Drain(_) | Change::Undrain(_) => check(Right::Drain),
        Change::Start(policy) => policy.services.keys().cloned().map(Right::Rollout).try_for_each(check),
        Change::Rollout { service, .. } => check(Right::Rollout(service.clone())),
        Change::Renew => Err(ChangeError::Refused("only the root CA can sign the policy again".to_owned())),
    }
}

/// Returns the number and the text of a change.
fn sign(
    request: ChangeRequest<'_>,
    known: &Transfer,
    texts: &Texts,
    now_ms: u64,
) -> Result<Option<(u64, String)>, ChangeError> {
    let verdicts = verdicts_of(known);
    let mut edit = Edit::new(request, texts, &verdicts, &known.mesh, now_ms);
    edit.run()?;
    let made = edit.made();
    match request.signer {
        Signer::Operator(_) if made.is_empty() => Ok(None),
        Signer::Operator(operator) => {
            Ok(Some((edit.number, operator.sign_change(edit.number, &serde_json::to_string(&made)?))))
        }
        Signer::Root(authority) => {
            let is_current = |it: &Text| it.signed.authority() == authority.root_id();
            let is_renewed = !known.has_orphans && texts.others().next().is_none();
            if made.is_empty()
                && texts.iter().all(|it| is_current(it))
                && (is_renewed || !matches!(request.change, Change::Renew))
            {
                return Ok(None);
            }
            let (number, content) = texts.checkpoint(&edit.entries)?;
            if content.len() > CHECKPOINT_BYTES_MAX {
                return Err(ChangeError::TooLarge);
            }
            Ok(Some((number, authority.sign_policy(number, &content)?.text().to_owned())))
        }
    }
}

/// Verifies what a node has, since the root CA will sign all of it.
fn verify(signer: Signer<'_>, known: &Transfer, lists: &[RevocationList]) -> Result<Texts, ChangeError> {
    let mut texts = Vec::new();
    for text in known.policy.iter().chain(&known.others) {
        let signed = match signer {
            Signer::Root(authority) => authority.read_change(text),
            Signer::Operator(operator) => operator.credentials().read_change(text),
        };
        let signed = signed.map_err(|error: PolicySignatureError| {
            ChangeError::Refused(format!("this authority cannot change the mesh's policy: {error}"))
        })?;
        if !signed.follows_revocation(lists) {
            texts.push(Text::read(signed)?);
        }
    }
    let texts = Texts::of(texts);
    texts.check_readable()?;
    Ok(texts)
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
