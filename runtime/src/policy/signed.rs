//! The signed texts that carry a policy's entries. Pure.
//!
//! An operator signs the entries of one change. The root CA signs a checkpoint of all entries, after a [`Document`]
//! with the newest file. A text is kept for as long as one of its entries holds.

use std::{cmp::Reverse, collections::BTreeSet, sync::Arc};

use qmesh_transport::{Grant, Right, SignedPolicy};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::{
    call::pattern::CallPattern,
    policy::{
        change::{ChangeError, author},
        document::{Document, File},
        entry::{Entries, Entry, ROOT, Value},
    },
};

/// The second line of what the root CA signs.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Checkpoint {
    /// See [`Text::document_number`].
    document_number: u64,
    /// The first file has no revisions, since they are in the first line.
    entries: Vec<Entry>,
}

/// A verified text.
#[derive(Debug)]
pub(crate) struct Text {
    pub(crate) signed: SignedPolicy,
    /// Identifies the text. It does not cover the signature, which ECDSA lets anybody alter.
    id: u64,
    /// Orders the root CA's texts with the same number.
    pub(crate) digest: u64,
    /// The number of the latest document without a checkpoint that the signer knew. Such a document replaces all
    /// drains of the root CA.
    document_number: u64,
    /// Fails for a checkpoint of a later version of qmesh.
    entries: serde_json::Result<Vec<Arc<Entry>>>,
}

/// A set of texts, and the entries that hold. The order in which texts are added does not matter.
#[derive(Clone, Debug, Default)]
pub(crate) struct Texts {
    /// The root CA's first, and then the newest first.
    texts: Vec<Arc<Text>>,
    pub(crate) entries: Entries,
}

impl Text {
    /// Reads a text whose signature has been verified.
    ///
    /// # Errors
    /// An operator's text is unreadable, or exceeds its grant.
    pub(crate) fn read(signed: SignedPolicy) -> Result<Arc<Self>, ChangeError> {
        let number = signed.number();
        let by = signed.grant().map(author);
        let id = xxh3_64_with_seed(
            by.as_deref().or_else(|| signed.extension()).unwrap_or("").as_bytes(),
            digest(&signed),
        );
        let checkpoint = if let Some((grant, by)) = signed.grant().zip(by) {
            let values: Vec<Value> = serde_json::from_str(signed.content())?;
            values.iter().try_for_each(|value| check_right(grant, value.right()))?;
            let entries: Vec<_> =
                values.into_iter().map(|value| Entry { number, by: by.clone(), value }).collect();
            if !entries.iter().all(Entry::is_causal) {
                return Err(ChangeError::Refused("the change refers to a later one".to_owned()));
            }
            Ok(Checkpoint { document_number: 0, entries })
        } else {
            Checkpoint::read(&signed)
        };
        let document_number = checkpoint.as_ref().map_or(0, |it| it.document_number);
        Ok(Arc::new(Self {
            digest: digest(&signed),
            signed,
            id,
            document_number,
            entries: checkpoint.map(Checkpoint::into_entries),
        }))
    }

    /// Whether this version of qmesh can obey it.
    pub(crate) fn is_readable(&self) -> bool {
        self.entries.is_ok()
            && self.entries().iter().filter_map(|it| it.file()).all(|file| file.current().is_ok())
    }

    fn entries(&self) -> &[Arc<Entry>] {
        self.entries.as_deref().unwrap_or_default()
    }
}

impl Checkpoint {
    fn read(signed: &SignedPolicy) -> serde_json::Result<Self> {
        let Document { revisions, drained } = serde_json::from_str(signed.content())?;
        let Some(line) = signed.extension() else {
            let number = signed.number();
            let file =
                (!revisions.is_empty()).then(|| File::of_document((number, digest(signed)), revisions));
            let values = file.map(Value::File).into_iter().chain(drained.into_iter().map(Value::Drain));
            let entries = values.map(|value| Entry { number, by: ROOT.to_owned(), value }).collect();
            return Ok(Self { document_number: number, entries });
        };
        let mut checkpoint: Self = serde_json::from_str(line)?;
        if let Some(file) = checkpoint.files().next() {
            file.revisions = revisions;
        }
        Ok(checkpoint)
    }

    fn files(&mut self) -> impl Iterator<Item = &mut File> {
        self.entries
            .iter_mut()
            .filter_map(|it| if let Value::File(file) = &mut it.value { Some(file) } else { None })
    }

    fn into_entries(self) -> Vec<Arc<Entry>> {
        self.entries.into_iter().map(Arc::new).collect()
    }
}

impl Texts {
    pub(crate) fn of(texts: impl IntoIterator<Item = Arc<Text>>) -> Self {
        Self::of_list(texts.into_iter().collect())
    }

    fn of_list(mut texts: Vec<Arc<Text>>) -> Self {
        texts.sort_by_key(|it| Reverse((it.signed.grant().is_none(), it.signed.number(), it.digest, it.id)));
        texts.dedup_by_key(|it| it.id);
        let mut merged = Self { texts, entries: Entries::default() };
        let document_number = merged.document_number();
        let all = merged.texts.iter().flat_map(|text| {
            let is_replaced = |it: &Entry| {
                text.signed.number() < document_number && it.by == ROOT && it.value.right() == Right::Drain
            };
            text.entries().iter().filter(move |it| !is_replaced(it))
        });
        merged.entries = Entries::merge(all);
        merged.drop_unneeded();
        merged
    }

    /// Keeps the root CA's newest text, and those with an entry that holds. Also keeps the end of a drain for as
    /// long as one of these has the drain.
    fn drop_unneeded(&mut self) {
        let holding: BTreeSet<_> = self.entries.iter().map(Arc::as_ptr).collect();
        let newest = self.root().map(|it| it.id);
        let is_needed = |text: &Text| {
            Some(text.id) == newest || text.entries().iter().any(|it| holding.contains(&Arc::as_ptr(it)))
        };
        let needed = self.texts.iter().filter(|text| is_needed(text)).flat_map(|text| text.entries());
        let drains = needed.filter(|it| matches!(it.value, Value::Drain(_)));
        let mut ended = Entries::merge(drains).drained();
        for entry in self.entries.iter() {
            if let Value::Drain(drained) | Value::Undrain(drained) = &entry.value {
                ended.remove(drained);
            }
        }
        let ends_drain =
            |it: &Arc<Entry>| matches!(&it.value, Value::Undrain(drained) if ended.contains(drained));
        self.texts.retain(|text| is_needed(text) || text.entries().iter().any(ends_drain));
    }

    pub(crate) fn with(&self, others: impl IntoIterator<Item = Arc<Text>>) -> Self {
        Self::of(self.iter().cloned().chain(others))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Text>> {
        self.texts.iter()
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.texts.is_empty()
    }

    /// The root CA's newest text.
    pub(crate) fn root(&self) -> Option<&Text> {
        self.texts.first().map(|it| &**it).filter(|it| it.signed.grant().is_none())
    }

    /// The texts besides [`root`](Self::root).
    pub(crate) fn others(&self) -> impl Iterator<Item = &Arc<Text>> {
        self.iter().skip(self.root().is_some().into())
    }

    /// The policy's number, which increases with each change.
    pub(crate) fn number(&self) -> u64 {
        self.iter().map(|it| it.signed.number()).max().unwrap_or_default()
    }

    /// Identifies the set. 0 if it is empty.
    pub(crate) fn id(&self) -> u64 {
        self.iter().fold(0, |id, it| id ^ it.id)
    }

    /// Fails if the newest checkpoint comes from a later version of qmesh.
    pub(crate) fn check_readable(&self) -> serde_json::Result<()> {
        let error = self.root().and_then(|it| it.entries.as_ref().err());
        error.map_or(Ok(()), |error| Err(serde::de::Error::custom(error)))
    }

    /// The number and the content of the checkpoint that follows these texts.
    pub(crate) fn checkpoint(&self, entries: &Entries) -> serde_json::Result<(u64, String)> {
        let all = entries.iter().map(|it| Entry::clone(it)).collect();
        let mut checkpoint = Checkpoint { document_number: self.document_number(), entries: all };
        let revisions =
            checkpoint.files().next().map(|it| std::mem::take(&mut it.revisions)).unwrap_or_default();
        checkpoint.files().for_each(|conflicting| conflicting.revisions.truncate(1));
        let document = Document { revisions, drained: entries.drained() };
        // The number follows the clock only for a new file.
        let file_number = entries.files().next().map_or(0, |(entry, _)| entry.number);
        let content = [serde_json::to_string(&document)?, serde_json::to_string(&checkpoint)?].join("\n");
        Ok((self.number().saturating_add(1).max(file_number), content))
    }

    fn document_number(&self) -> u64 {
        self.iter().map(|it| it.document_number).max().unwrap_or_default()
    }
}

pub(crate) fn check_right(grant: &Grant, needed: Right) -> Result<(), ChangeError> {
    let covers = |right: &Right| match (right, &needed) {
        (Right::Policy, Right::Rollout(_)) => true,
        (Right::Rollout(pattern), Right::Rollout(service)) => {
            format!("{pattern}/*").parse::<CallPattern>().is_ok_and(|it| it.service.matches(service))
        }
        _ => *right == needed,
    };
    if grant.rights().iter().any(covers) { Ok(()) } else { Err(ChangeError::NotGranted(needed)) }
}

fn digest(signed: &SignedPolicy) -> u64 {
    xxh3_64(format!("{} {} {}", signed.authority(), signed.number(), signed.content()).as_bytes())
}
