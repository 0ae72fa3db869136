//! Stores the policy in the node's directory, so that it is in force before the node serves its first call.

use std::{fs, io, sync::atomic::Ordering::SeqCst};

use qmesh_transport::PolicySignatureError;
use serde::{Deserialize, Serialize};

use crate::{
    events,
    node::{
        NodeInner,
        known_policy::{Known, ORPHANED},
    },
    policy::{
        canary::Verdict,
        document::{Document, File},
        signed::Text,
    },
};

const FILE: &str = "policy.json";
const FORMAT: u32 = 1;
const LOST: &str = "its stored policy is lost, so apply it again";

#[derive(Serialize, Deserialize)]
struct Stored {
    format: u32,
    /// The root CA's text in force, and then the newest one if that is another.
    policies: Vec<String>,
    /// The other texts in force. Version a7e3c939 ignores them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    others: Vec<String>,
    verdicts: Vec<Verdict>,
}

impl NodeInner {
    pub(super) fn store_policy(&self, known: &Known) -> Result<(), String> {
        let Some(data_dir) = &self.parts.data_dir else { return Ok(()) };
        let lockout = &self.parts.lockout;
        if lockout.has_policy() {
            lockout.has_lost_policy.store(false, SeqCst);
        } else if lockout.has_lost_policy.load(SeqCst) {
            // If a drain replaced the damaged file, the next start would not know of the loss.
            return Err(LOST.to_owned());
        }
        let text = |text: &Text| text.signed.text().to_owned();
        let mut obeyed = known.obeyed.iter().map(|it| &**it).peekable();
        let root = obeyed.next_if(|it| it.signed.grant().is_none());
        let mut policies: Vec<_> = root.into_iter().chain(known.texts.root()).map(text).collect();
        policies.dedup();
        let stored = Stored {
            format: FORMAT,
            policies,
            others: obeyed.map(text).collect(),
            verdicts: known.verdicts.values().cloned().collect(),
        };
        data_dir.write_durably(FILE, &serde_json::json!(stored).to_string()).map_err(|error| {
            tracing::error!(target: "qmesh::runtime", %error, "the policy was not stored");
            events::why(format_args!("it cannot store the policy: {error}"))
        })
    }

    /// Reads the stored policy when the node starts. A damaged file locks the node out, until a peer or an
    /// operator supplies a policy.
    pub(crate) fn read_stored_policy(&self) {
        let Some(path) = self.folder().map(|folder| folder.join(FILE)) else { return };
        let read = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return,
            read => read.map_err(|error| error.to_string()).and_then(|json| self.adopt_stored(&json)),
        };
        if let Err(why) = read {
            let path = path.display();
            tracing::warn!(target: "qmesh::runtime", why, "{path} was not read");
            self.parts.lockout.has_lost_policy.store(true, SeqCst);
            let lost = events::why(format_args!("{LOST}: {why}"));
            self.parts.policy.known.lock().unstored = Some(lost);
        }
    }

    fn adopt_stored(&self, json: &[u8]) -> Result<(), String> {
        let Stored { format, policies, others, verdicts } =
            serde_json::from_slice(json).map_err(events::why)?;
        if format != FORMAT {
            return Err(format!("its format {format} needs a newer version of qmesh"));
        }
        let credentials = self.current_credentials();
        if let ([only], []) = (&policies[..], &others[..])
            && credentials.read_policy(only) == Err(PolicySignatureError::UnknownAuthority)
            && !restricts_access(only)
        {
            self.parts.policy.known.lock().unstored = Some(ORPHANED.to_owned());
            return Ok(());
        }
        let read = |text: &String| {
            Text::read(credentials.read_change(text).map_err(events::why)?).map_err(events::why)
        };
        let read_all = |texts: Vec<String>| texts.iter().map(read).collect::<Result<Vec<_>, _>>();
        let (mut roots, others) = (read_all(policies)?, read_all(others)?);
        let unreadable = roots.pop_if(|it| !it.is_readable());
        let lists = self.revocations().lists();
        let (orphans, texts): (Vec<_>, Vec<_>) =
            roots.into_iter().chain(others).partition(|it| it.signed.follows_revocation(&lists));
        self.update_policy(|known| {
            known.add(texts);
            known.orphans = known.orphans.with(orphans);
            known.merge(verdicts);
        });
        self.update_policy(|known| known.add(unreadable));
        Ok(())
    }
}

/// Whether the text of a former root may have access rules. Losing any other is no reason for a lockout.
fn restricts_access(text: &str) -> bool {
    let document = text.lines().find_map(|line| serde_json::from_str::<Document>(line).ok());
    let revision = document.and_then(|it| File::of_document((0, 0), it.revisions).current().ok());
    revision.is_none_or(|it| !it.policy.allow.is_empty() || !it.policy.deny.is_empty())
}
