//! The views of one mailbox and of one dead letter. They load, move, lease and quarantine nothing.

use std::{collections::BTreeMap, time::Duration};

use data_encoding::BASE64;
use qmesh::{
    Context, Failure, Outcome, Reason,
    inspect::{Action, Cell, PAGE_ROWS, Request, Row, Table, Tone, View},
    server::Decision,
};

use super::{
    findings::mailbox_findings,
    list::{age, oldest_ms, problems},
};
use crate::{
    Content,
    inspection::{muted, payload_cell, warning},
    mailbox::{
        MailboxError, MailboxRow, Message, SERVICE, Seq, Settings, StoreError,
        access::Rights,
        entry::{Entry, MessageState, envelope, without_entity},
        instance::Instance,
        mailbox_state::{MailboxState, SETTINGS},
        members::Location,
    },
};

const DEAD_LETTERS: &str = "Dead letters";
/// Maximum size of a dead letter that is read for a table. A larger one must be opened.
const PREVIEWED_BYTES_MAX: u64 = 16 << 10;
/// Maximum characters of a payload in a table.
const PREVIEW_CHARS: usize = 200;
/// Views queue no reads behind a store operation that has taken this long.
const STORE_WAIT_MAX: Duration = Duration::from_secs(2);

pub(super) async fn mailbox(
    cx: &Context,
    instance: &Instance,
    mailbox: &str,
    rights: &Rights,
    request: &Request,
) -> Result<View, MailboxError> {
    let after = request.after.get(DEAD_LETTERS).map_or(Some(SETTINGS), |cursor| parse_seq(cursor));
    let after = after
        .ok_or_else(|| MailboxError::Invalid("the cursor is not valid; open the first page".to_owned()))?;
    let (row, settings, letters) = look(instance, mailbox, rights, |queues| {
        let letters = queues.dead_letters(after).take(PAGE_ROWS + 1).map(|(seq, entry)| (seq, entry.clone()));
        (queues.report_row(instance.now().unix_ms), queues.settings.clone(), Vec::from_iter(letters))
    })?;
    let small = letters.iter().filter(|(_, entry)| !entry.damaged && entry.bytes <= PREVIEWED_BYTES_MAX);
    let small = Vec::from_iter(small.map(|(seq, _)| *seq));
    let messages = read(instance, mailbox, small).await?;
    let rows = letters.iter().map(|(seq, entry)| {
        let position = format_seq(*seq);
        let payload = match messages.get(seq) {
            Some(Ok(message)) => preview(message),
            Some(Err(why)) => damage(why),
            None => muted(format!("{} bytes; open it", entry.bytes)),
        };
        let mut row = Row::new(Cell::from(&*entry.id).link(&[mailbox, &position]))
            .cell(reason(entry))
            .cell(entry.attempts)
            .cell(muted(&*entry.sender))
            .cell(Cell::time(entry.at))
            .cell(payload);
        row.actions.extend(retry(mailbox, entry));
        (position, row)
    });
    let table =
        Table::new(DEAD_LETTERS, &["Id", "Reason", "Attempts", "Sender", "Sent", "Payload"]).page(rows);
    let view = summary(&row).field("node", cx.node()).table(table);
    Ok(if rights.is_owner() && cx.decide_for(SERVICE, "configure") == Decision::Allow {
        with_settings(view, &settings)
    } else {
        view.note(muted(format!("Only an owner who may call {SERVICE}/configure sees the settings.")))
    })
}

pub(super) async fn dead_letter(
    instance: &Instance,
    mailbox: &str,
    rights: &Rights,
    seq: Seq,
) -> Result<View, MailboxError> {
    let view = |title| View::new(title).field("mailbox", Cell::from(mailbox).link(&[mailbox]));
    let Some(entry) = look(instance, mailbox, rights, |queues| queues.dead_letter_at(seq).cloned())? else {
        return Ok(view("Dead letter".to_owned()).note("It has been retried or deleted."));
    };
    let mut view = view(format!("Dead letter {}", entry.id))
        .field("reason", reason(&entry))
        .field("attempts", entry.attempts)
        .field("sender", &*entry.sender)
        .field("sent", Cell::time(entry.at));
    view.actions.extend(retry(mailbox, &entry));
    let message = match read(instance, mailbox, vec![seq]).await?.remove(&seq) {
        Some(Ok(message)) => message,
        Some(Err(why)) => return Ok(view.note(damage(&why))),
        None => return Ok(view.note(warning("Its payload is not in the store."))),
    };
    view = view
        .field("key", message.key)
        .field("content type", message.content_type)
        .field("bytes", message.payload.len());
    if !message.headers.is_empty() {
        let lines = Vec::from_iter(message.headers.iter().map(|(name, value)| format!("{name}: {value}")));
        view = view.block("Headers", &lines.join("\n"));
    }
    Ok(match str::from_utf8(&message.payload) {
        Ok(text) => view.block("Payload", text),
        Err(_binary) => view.block("Payload (base64)", &BASE64.encode(&message.payload)),
    })
}

/// Reads the position of a dead letter from a path or a cursor.
pub(in crate::mailbox) fn parse_seq(text: &str) -> Option<Seq> {
    let (at, origin) = text.split_once('-')?;
    Some(Seq { at: at.parse().ok()?, origin: origin.parse().ok()? })
}

pub(in crate::mailbox) fn format_seq(seq: Seq) -> String {
    format!("{}-{}", seq.at, seq.origin)
}

/// Looks at a mailbox that is on this instance, if the operator may read it.
fn look<T>(
    instance: &Instance,
    mailbox: &str,
    rights: &Rights,
    look: impl FnOnce(&MailboxState) -> T,
) -> Result<T, MailboxError> {
    instance.with(|state| match state.locate(mailbox)? {
        Location::Elsewhere(node) => Err(MailboxError::Elsewhere(node)),
        Location::Away(node) => Err(MailboxError::Away(node)),
        Location::Claim(_) | Location::Wait => Err(MailboxError::Moving),
        // An instance loads all its stored mailboxes by itself.
        Location::Here | Location::Load => {
            rights.check_receive(mailbox, state.settings(mailbox))?;
            let empty = MailboxState::new(mailbox.into());
            Ok(look(state.mailboxes.get(mailbox).unwrap_or(&empty)))
        }
    })
}

/// Reads these messages, and skips any that no longer exist.
async fn read(
    instance: &Instance,
    mailbox: &str,
    seqs: Vec<Seq>,
) -> Result<BTreeMap<Seq, Result<Message, StoreError>>, MailboxError> {
    if seqs.is_empty() {
        return Ok(BTreeMap::new());
    }
    if instance.store_wait() > STORE_WAIT_MAX {
        return Err(Failure::new(Outcome::NotExecuted, Reason::Unavailable, "the store has stalled").into());
    }
    let rows = instance.with(|state| state.commit(mailbox, seqs, false)).wait().await?;
    let messages = rows.iter().flatten().filter_map(|row| {
        Some((row.seq, envelope(mailbox, row).transpose()?.map(|it| without_entity(it).message)))
    });
    Ok(messages.collect())
}

fn summary(row: &MailboxRow) -> View {
    let name = row.name.as_str();
    let mut view = View::new(format!("Mailbox {name}"))
        .field("messages", row.messages)
        .field("bytes", row.bytes)
        .field("delayed", row.delayed)
        .field("leased", row.leased)
        .field("receivers", row.receivers)
        .field("dead letters", Cell::from(row.dead).tone(Tone::Bad))
        .field("oldest", age(oldest_ms(row)));
    view.notes.extend(problems(&mailbox_findings(row)));
    if row.dead > 0 {
        let retry = Action::new("Retry all", "retry").argument("mailbox", name).argument("id", ());
        let purge = Action::new("Purge dead letters", "purge").argument("mailbox", name);
        view = view
            .action(retry.confirm(format!("Deliver all dead letters of {name} again?")))
            .action(purge.confirm(format!("Delete all dead letters of {name}? This cannot be undone.")));
    }
    view
}

fn with_settings(view: View, settings: &Settings) -> View {
    let list = |all: &[String], empty| if all.is_empty() { muted(empty) } else { all.join(", ").into() };
    view.field("allowed receivers", list(&settings.receivers, "only owners"))
        .field("allowed senders", list(&settings.senders, "every member"))
        .field("topics", list(&settings.topics, "none"))
}

/// A damaged message is never sent again.
fn retry(mailbox: &str, entry: &Entry) -> Option<Action> {
    let action = Action::new("Retry", "retry").argument("mailbox", mailbox).argument("id", &*entry.id);
    (!entry.damaged)
        .then(|| action.confirm(format!("Deliver the dead letters with the id {} again?", entry.id)))
}

fn reason(entry: &Entry) -> Option<String> {
    if let MessageState::Dead(dead) = &entry.fate { Some(dead.to_string()) } else { None }
}

fn preview(message: &Message) -> Cell {
    let mut cell = payload_cell(&Content::of(&message.payload));
    if let Some((end, _)) = cell.text.char_indices().nth(PREVIEW_CHARS) {
        cell.text.replace_range(end.., "…");
    }
    cell
}

fn damage(why: &StoreError) -> Cell {
    Cell::from(format!("damaged in the store: {why}")).tone(Tone::Bad)
}
