//! Starts runs, and decides whether a start repeats an earlier one.

use std::{collections::BTreeMap, sync::atomic::Ordering::Relaxed};

use bytes::Bytes;
use qmesh::{Code, Context, Status, trace::TraceParent};
use serde_json::Value;

use super::{RunState, Shared, messages::signal_message, rejections::invalid, report_to_parent};
use crate::{
    contract::{Parent, RunInfo, RunStatus},
    fingerprint,
    head::{FirstInput, Head, History, INPUT_ROW},
    ids,
    inbox::{Message, Source},
    limit,
    metrics::Counters,
    reading::Reading,
    schedule,
    value::{self, VALUE_BYTES_MAX},
};

/// What a new run has before its function starts.
#[derive(Default)]
pub(super) struct Inherited {
    signals: Vec<Message>,
    /// The report of the ended run that it replaces, which would otherwise vanish.
    untaken_signals: BTreeMap<String, u32>,
}

impl RunState {
    /// Starts a run, unless it exists.
    pub(super) fn begin(
        &mut self,
        cx: &Context,
        input: Value,
        parent: Option<Parent>,
        inherited: Inherited,
    ) -> Result<(), Status> {
        let (Shared { settings, .. }, node) = (cx.dependency(), cx.node_ref());
        value::check_json(&input, VALUE_BYTES_MAX).map_err(|why| invalid("the input", &why))?;
        let (text, reading) = (format!("{:016x}", fingerprint::of_input(&input)), read_input(cx, &input));
        if let Some(head) = &self.run {
            let other = if head.parent == parent { "input" } else { "parent" };
            let why = || format!("the run {:?} exists with another {other}; choose a new id", cx.key());
            let is_same = head.parent == parent && head.input.matches(&text, reading.ok().map(|it| it.hash));
            return is_same.then_some(()).ok_or_else(|| Status::new(Code::AlreadyExists, why()));
        }
        if let Some(prefix) =
            [limit::KEY_PREFIX, schedule::KEY_PREFIX].iter().find(|it| cx.key().starts_with(**it))
        {
            return Err(invalid("the id", &format!("ids that start with `{prefix}` are reserved")));
        }
        let (Reading { hash, loss }, now) = (reading?, value::unix_ms(node.now()));
        let mut history = History { input, ..History::default() };
        self.run = Some(Head {
            info: RunInfo {
                version: settings.version,
                started_ms: now,
                since_ms: now,
                untaken_signals: inherited.untaken_signals.clone(),
                ..RunInfo::default()
            },
            nonce: match &parent {
                Some(parent) => ids::child_nonce(parent, cx.service(), hash),
                None => ids::nonce(now, node.random()),
            },
            input: FirstInput::Format2 { text, value: Some(hash) },
            ignored: Some(loss.count),
            messages: inherited.signals.len(),
            inherited_untaken: inherited.untaken_signals,
            parent,
            trace: TraceParent::resumable().headers().map(|(name, value)| (name.to_owned(), value)).collect(),
            ..Head::default()
        });
        cx.put_row(INPUT_ROW, &value::encode_own(&history.input));
        for signal in inherited.signals {
            let row = value::encode_own(&signal);
            cx.put_row(&history.inbox.push(signal), &row);
        }
        Counters::of(&node, cx.service()).started.fetch_add(1, Relaxed);
        self.launch(cx, history);
        Ok(())
    }

    pub(super) async fn begin_child(
        &mut self,
        cx: &Context,
        input: Value,
        parent: Parent,
    ) -> Result<(), Status> {
        if let Some(head @ Head { parent: Some(earlier), .. }) = self.ended() {
            // A child may outlast its parent, whose id then starts another run. A resumed parent replaces only the
            // children that have not completed.
            let is_kept = earlier.is_same_run(&parent) && head.info.status == RunStatus::Completed;
            if earlier.precedes(&parent) && !is_kept {
                self.make_room(cx, &input).await?;
            } else if *earlier == parent {
                // The parent was restored to a time before the first report.
                report_to_parent(cx, head);
            }
        }
        self.begin(cx, input, Some(parent), Inherited::default())
    }

    pub(super) async fn signal_or_begin(
        &mut self,
        cx: &Context,
        input: Value,
        name: String,
        value: &Value,
    ) -> Result<(), Status> {
        self.save(cx);
        if self.run.is_some() && self.ended().is_none() {
            return self.add_signal(cx, name, value);
        }
        let signal = signal_message(cx, name, value)?;
        let mut inherited = Inherited::default();
        if let Some(head) = self.run.clone() {
            let rows = self.make_room(cx, &input).await?;
            inherited = Inherited::of(head, &rows, &signal.source);
        }
        inherited.signals.push(signal);
        self.begin(cx, input, None, inherited)
    }

    fn ended(&self) -> Option<&Head> {
        self.run.as_ref().filter(|head| head.info.status.has_ended())
    }

    /// Deletes the run, which has ended, if `input` can start another. Returns its rows.
    async fn make_room(&mut self, cx: &Context, input: &Value) -> Result<BTreeMap<String, Bytes>, Status> {
        value::check_json(input, VALUE_BYTES_MAX).map_err(|why| invalid("the input", &why))?;
        read_input(cx, input)?;
        let rows = cx.rows().await.map_err(|failure| Status::new(Code::Unavailable, failure.detail()))?;
        rows.keys().for_each(|id| cx.delete_row(id));
        self.run = None;
        Ok(rows)
    }
}

impl Inherited {
    /// Takes over the signals of one source that have come too late for a completed run. The others stay reported.
    fn of(head: Head, rows: &BTreeMap<String, Bytes>, source: &Source) -> Self {
        let mut signals = Vec::new();
        if head.info.status == RunStatus::Completed
            && let Ok(History { inbox, .. }) = History::read(&head, rows)
            && !inbox.is_full()
        {
            signals = inbox.into_messages().filter(|message| message.source == *source).collect();
        }
        let mut untaken_signals = head.info.untaken_signals;
        if let Source::Signal(name) = source
            && let Some(count) = untaken_signals.get_mut(name)
        {
            *count = count.saturating_sub(signals.len().try_into().unwrap_or(u32::MAX));
        }
        untaken_signals.retain(|_, count| *count > 0);
        Self { signals, untaken_signals }
    }
}

fn read_input(cx: &Context, input: &Value) -> Result<Reading, Status> {
    (cx.dependency::<Shared>().program.read_input)(input).map_err(|why| invalid("the input", &why))
}
