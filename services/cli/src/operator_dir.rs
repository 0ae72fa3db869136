//! What an operator's directory knows about a mesh, so that `doctor` notices if all nodes have forgotten it.
//!
//! That directory has the CA or a certificate. Beside those are the revocation lists, and a copy of the last
//! policy that was applied or seen from there: `last-policy-MESH@NUMBER.toml`.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use qmesh::{
    diagnostics::{Finding, Severity, Warning},
    files::{self, Access},
    identity::{Credentials, RevocationList},
    policy::PolicyStatus,
};
use qmesh_terminal::text;

/// A directory with the CA or a certificate of a mesh.
#[derive(Debug)]
pub(crate) struct OperatorDir {
    path: PathBuf,
    /// The start of the names of this mesh's policy files.
    prefix: String,
    /// The copy of the last file that was applied from here.
    applied: PathBuf,
}

impl OperatorDir {
    pub(crate) fn new(path: &Path, mesh: &str) -> Self {
        let applied = path.join(format!("applied-policy-{mesh}.toml"));
        Self { path: path.to_owned(), prefix: format!("last-policy-{mesh}@"), applied }
    }

    /// Keeps a copy of the policy that `node` has reported, if it is newer than the last copy, or if the
    /// operator has just applied its file. A directory that is read-only keeps none.
    pub(crate) fn record(&self, node: &str, status: &PolicyStatus, is_applied: bool) {
        // Otherwise the file and the number belong to different policies.
        if !status.in_force.iter().any(|name| name == node) {
            return;
        }
        if let Err(error) = self.write(status, is_applied)
            && !matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem)
        {
            tracing::warn!(target: "qmesh::cli", %error, "no copy of the policy is kept in {}", self.path.display());
        }
    }

    fn write(&self, status: &PolicyStatus, is_applied: bool) -> io::Result<()> {
        let mut earlier = self.policies()?;
        if is_applied {
            files::write(&self.applied, &status.source, Access::DirectoryOwner)?;
        }
        let is_newer =
            |(number, file): (&u64, &PathBuf)| *number < status.number && !lacks(status, *number, file);
        if !is_applied && (status.number == 0 || !earlier.last_key_value().is_none_or(is_newer)) {
            return Ok(());
        }
        let file = self.path.join(format!("{}{}.toml", self.prefix, status.number));
        files::write(&file, &status.source, Access::DirectoryOwner)?;
        earlier.remove(&status.number);
        // A concurrent command may have removed a file already.
        let mut errors = earlier.values().filter_map(|path| fs::remove_file(path).err());
        errors.find(|error| error.kind() != ErrorKind::NotFound).map_or(Ok(()), Err)
    }

    /// The copies of policies, by number.
    fn policies(&self) -> io::Result<BTreeMap<u64, PathBuf>> {
        let numbered = |entry: fs::DirEntry| {
            let name = entry.file_name();
            let number = name.to_str()?.strip_prefix(&self.prefix)?.strip_suffix(".toml")?.parse().ok()?;
            Some((number, entry.path()))
        };
        fs::read_dir(&self.path)?.filter_map(|entry| entry.map(numbered).transpose()).collect()
    }

    /// Whether the file in force is unknown to the author of another one, which was last changed at `written_at`.
    ///
    /// That is so if it differs from the last one that was applied from here, or else seen from here. A new copy of the
    /// key knows none, so the times decide: a CI job checks its file out anew, while an older file predates the change.
    /// A read-only directory may have applied the file itself.
    pub(crate) fn has_missed(&self, status: &PolicyStatus, written_at: Option<SystemTime>) -> bool {
        let seen = || fs::read_to_string(self.policies().ok()?.pop_last()?.1).ok();
        if let Some(source) = fs::read_to_string(&self.applied).ok().or_else(seen) {
            return source != status.source;
        }
        let applied_at = status.applied.as_ref().map(|it| UNIX_EPOCH + Duration::from_millis(it.number));
        written_at.zip(applied_at).is_some_and(|(written_at, applied_at)| written_at < applied_at)
            && tempfile::tempfile_in(&self.path).is_ok()
    }

    /// Reports a mesh whose `newest` policy is older than the copy here, or whose `status` lacks its file.
    pub(crate) fn forgotten_policy(&self, newest: u64, status: Option<&PolicyStatus>) -> Option<Finding> {
        let policies = self.policies().inspect_err(|error| {
            tracing::warn!(target: "qmesh::cli", %error, "the policy is not compared with {}", self.path.display());
        });
        let (number, file) = policies
            .ok()?
            .pop_last()
            .filter(|(number, file)| *number > newest || status.is_some_and(|it| lacks(it, *number, file)))?;
        let has = if newest == 0 || (newest >= number && status.is_some_and(|it| it.applied.is_none())) {
            "none".to_owned()
        } else {
            format!(
                "the older policy {}",
                status
                    .and_then(|it| it.applied.as_ref())
                    .filter(|_| newest >= number)
                    .map_or(newest, |it| it.number)
            )
        };
        let what = format!("the mesh has forgotten policy {number}, and has {has}");
        let advice = match (file.metadata().is_ok_and(|it| it.len() == 0), text::path(&file)) {
            (true, file) => format!("it had no rules: repeat its drains, and delete {file}"),
            (false, file) => {
                format!("run `qmesh policy apply {file}`, and repeat any drains, aborts and promotions")
            }
        };
        Some(Finding::new(
            Severity::Error,
            "forgotten_policy",
            Warning { about: "policy".into(), what, advice },
        ))
    }

    /// The revocation lists here that `credentials` trust.
    pub(crate) fn revocations(&self, credentials: &Credentials) -> Vec<RevocationList> {
        let warn = |error| tracing::warn!(target: "qmesh::cli", %error, "a revocation list is not compared");
        credentials
            .stored_revocations(&self.path)
            .into_iter()
            .filter_map(|it| it.map_err(warn).ok())
            .collect()
    }
}

/// Whether the mesh has another file than the copy with this number, although none was applied since. The policy's
/// number cannot tell, because an operator's drain or rollout raises it too.
fn lacks(status: &PolicyStatus, number: u64, copy: &Path) -> bool {
    let is_unchanged =
        !status.changes.is_empty() && status.applied.as_ref().is_none_or(|it| it.number <= number);
    is_unchanged && fs::read_to_string(copy).is_ok_and(|source| source != status.source)
}

/// Reports the `known` revocations that `node` does not enforce. The numbers of the lists cannot tell, because
/// another copy of the CA may have signed a later list without them.
pub(crate) fn forgotten_revocations(
    node: &str,
    known: &[RevocationList],
    enforced: &[RevocationList],
) -> Option<Finding> {
    let by_owner = |lists: &[RevocationList]| {
        let mut latest = BTreeMap::<_, u64>::new();
        for owner in lists.iter().flat_map(RevocationList::revoked) {
            let number = latest.entry(format!("{}/{}", owner.role, owner.name)).or_default();
            *number = owner.number.max(*number);
        }
        latest
    };
    let enforced = by_owner(enforced);
    let mut admitted =
        by_owner(known).into_iter().filter(|(owner, number)| enforced.get(owner) < Some(number));
    let owners = match (admitted.next()?.0, admitted.count()) {
        (first, 0) => first,
        (first, more) => format!("{first} and {more} more"),
    };
    let what = format!("{node} does not know that the certificates of {owners} are revoked");
    let advice =
        "where the CA is, run `qmesh ca revoke --node NODE`, which sends its list to all nodes".into();
    Some(Finding::new(Severity::Error, "forgotten_revocations", Warning { about: node.into(), what, advice }))
}
