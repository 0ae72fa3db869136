//! Reads a page of an export from the mailboxes of an instance, and checks each row.

use std::sync::Arc;

use tokio::time::Instant;

use crate::mailbox::{
    MailboxError, Row, Seq, Settings, StoreError,
    backup::{
        protocol::{
            Copied, Cursor, PAGE_BYTES_MAX, PAGE_RECORDS_MAX, PAGE_TIME, Page, REMAINING_MAX, Wanted, outline,
        },
        record::Record,
    },
    instance::Instance,
    instance_state::{Commit, InstanceState},
    mailbox_state::SETTINGS,
    names::{Name, Side},
};

/// The remaining capacity of a page.
struct PageBudget {
    records: usize,
    bytes: u64,
}

/// The rows of one mailbox that were selected for a page, and the pending store read for them.
struct Selection {
    settings: Option<Record>,
    /// See [`Page::remaining`].
    remaining: Option<(String, Option<Vec<Seq>>)>,
    seqs: Vec<Seq>,
    commit: Commit,
    /// The resume position, if the mailbox has more messages.
    cursor: Option<Cursor>,
}

impl Instance {
    /// Reads a page: the first requested mailbox, and as many of the following ones as this instance holds
    /// and the page has room for. All their rows are read in one store batch.
    pub(super) async fn read_page(self: &Arc<Self>, wanted: Wanted) -> Result<Page, MailboxError> {
        let Wanted { mailboxes, mut cursor, copied } = wanted;
        let (mut budget, started_at) =
            (PageBudget { records: PAGE_RECORDS_MAX, bytes: PAGE_BYTES_MAX as u64 }, Instant::now());
        let mut selections = Vec::new();
        for mailbox in mailboxes.iter().take(PAGE_RECORDS_MAX) {
            let mailbox = Name::parse(mailbox)?.mailbox;
            let copied = copied.get(mailbox).copied();
            match self
                .with_mailbox(mailbox, |state| Ok(select(state, mailbox, cursor.take(), copied, &mut budget)))
                .await
            {
                Ok(selection) => selections.push((mailbox, selection)),
                Err(error) if selections.is_empty() => return Err(error),
                // The next call starts with this mailbox and returns the error.
                Err(_) => break,
            }
            if budget.is_exhausted() || started_at.elapsed() >= PAGE_TIME {
                break;
            }
        }
        let mut page = Page::default();
        for (mailbox, Selection { settings, remaining, seqs, commit, cursor }) in selections {
            page.remaining.extend(remaining);
            page.records.extend(settings);
            for (seq, row) in seqs.into_iter().zip(commit.wait().await?) {
                page.records.extend(self.record(mailbox, seq, row).await?);
            }
            page.finished += usize::from(cursor.is_none());
            page.cursor = cursor;
        }
        Ok(page)
    }

    /// The record of a row. `None` if its message has been deleted since it was chosen.
    async fn record(
        self: &Arc<Self>,
        mailbox: &str,
        seq: Seq,
        row: Option<Row>,
    ) -> Result<Option<Record>, MailboxError> {
        let row = row.ok_or_else(|| StoreError::new("its row is missing"));
        let why = match row.and_then(|row| Record::of(mailbox, &row)) {
            Ok(record) => return Ok(record),
            Err(why) => why,
        };
        let quarantine = |state: &mut InstanceState| {
            let entry = state.mailboxes.get(mailbox)?.entry(seq)?;
            let (sender, id) = (entry.sender.to_string(), entry.id.to_string());
            if !entry.damaged {
                state.step(mailbox, self.now(), |queues, ctx| queues.quarantine(seq, &why, ctx));
            }
            Some(Record::Damaged { mailbox: mailbox.to_owned(), seq, sender, id })
        };
        self.with_mailbox(mailbox, |state| Ok(quarantine(state))).await
    }
}

/// Selects the next messages of a mailbox and requests them from the store.
fn select(
    state: &mut InstanceState,
    mailbox: &str,
    cursor: Option<Cursor>,
    copied: Option<Copied>,
    budget: &mut PageBudget,
) -> Selection {
    let (queues, settings) = (state.mailboxes.get(mailbox), state.settings(mailbox));
    // Export the in-memory settings, which were verified when they were loaded.
    let settings = (cursor.is_none() && *settings != Settings::default()).then(|| {
        let Settings { receivers, senders, topics } = settings.clone();
        budget.take(receivers.iter().chain(&senders).chain(&topics).map(|text| text.len() as u64).sum());
        Record::Settings { mailbox: mailbox.to_owned(), receivers, senders, topics }
    });
    let remaining = copied.filter(|_| cursor.is_none()).map(|copied| {
        let all = queues.into_iter().flat_map(|queues| queues.all_after(SETTINGS)).map(|(seq, _)| seq);
        let remaining = Vec::from_iter(all.take_while(|seq| *seq <= copied.last).take(REMAINING_MAX));
        let changed = Some(remaining).filter(|remaining| Some(outline(remaining)) != copied.listed);
        budget.take(changed.as_deref().map_or(0, size_of_val) as u64);
        (mailbox.to_owned(), changed)
    });
    // The export of this mailbox stops at its current last message, whether live or a dead letter. `SETTINGS`
    // is the lowest sequence number.
    let until =
        || queues.and_then(|queues| queues.last(Side::Live).max(queues.last(Side::Dead))).unwrap_or(SETTINGS);
    let Cursor { after, until } =
        cursor.unwrap_or_else(|| Cursor { after: copied.map_or(SETTINGS, |it| it.last), until: until() });
    let (mut seqs, mut cursor) = (Vec::new(), None);
    let later = queues.into_iter().flat_map(|queues| queues.all_after(after));
    for (seq, bytes) in later.take_while(|(seq, _)| *seq <= until) {
        if budget.is_exhausted() {
            cursor = Some(Cursor { after: seqs.last().copied().unwrap_or(after), until });
            break;
        }
        budget.take(bytes);
        seqs.push(seq);
    }
    Selection {
        settings,
        remaining,
        commit: state.commit(mailbox, seqs.iter().copied(), false),
        seqs,
        cursor,
    }
}

impl PageBudget {
    const fn is_exhausted(&self) -> bool {
        self.records == 0 || self.bytes == 0
    }

    const fn take(&mut self, bytes: u64) {
        self.records = self.records.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}
