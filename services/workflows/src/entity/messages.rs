//! Puts signals, the reports of children and grants into a run's inbox.

use std::collections::BTreeMap;

use qmesh::{Code, Context, Status};
use serde_json::Value;

use super::{RunState, rejections::invalid, send_exchanges};
use crate::{
    contract::RunInfo,
    execution::{Execution, Inner},
    head::History,
    ids,
    inbox::{Message, Source},
    tickets::Exchange,
    value::{self, NAME_BYTES_MAX, VALUE_BYTES_MAX},
};

impl RunState {
    pub(super) fn add_signal(&mut self, cx: &Context, name: String, value: &Value) -> Result<(), Status> {
        let message = signal_message(cx, name, value)?;
        let (execution, source) = (self.unfinished(cx)?, &message.source);
        execution
            .inner
            .lock()
            .waits
            .check(source, value)
            .map_err(|why| invalid("the value of the signal", &why))?;
        let has_room = |Inner { history: History { inbox, .. }, waits, .. }: &Inner| {
            !inbox.is_full() || waits.expecting(source).any(|(_, fits)| inbox.first(source, fits).is_none())
        };
        if !has_room(&execution.inner.lock()) {
            let why = "the run has too many signals that it has not taken; send this one again later";
            return Err(Status::new(Code::ResourceExhausted, why));
        }
        self.receive(cx, &execution, vec![message]);
        Ok(())
    }

    pub(super) fn add_report(
        &mut self,
        cx: &Context,
        operation: String,
        child: RunInfo,
    ) -> Result<(), Status> {
        let Some(execution) = self.execution.clone() else { return Ok(()) };
        let source = Source::Child(operation.clone());
        let is_awaited = |History { journal, inbox, .. }: &History| {
            let number = ids::find_child(&execution.head, journal, &operation);
            number.is_some_and(|number| journal[number].outcome.is_none()) && !inbox.has(&source)
        };
        if is_awaited(&execution.inner.lock().history) {
            value::check_json(&child.output, VALUE_BYTES_MAX).map_err(|why| invalid("the output", &why))?;
            let value =
                value::encode_own(&RunInfo { progress: Value::Null, attributes: BTreeMap::new(), ..child });
            self.receive(cx, &execution, vec![Message { source, at: execution.now(), value }]);
        }
        Ok(())
    }

    /// Returns the tickets that no operation has, so that a lost or deleted run holds no permit for long.
    pub(super) fn add_grants(&mut self, cx: &Context, limiter: String, tickets: Vec<String>) {
        let (execution, mut grants, mut returned) = (self.execution.clone(), Vec::new(), Vec::new());
        let (at, value) = (value::unix_ms(cx.node_ref().now()), value::encode_own(&Value::Null));
        for ticket in tickets {
            match execution.as_ref().and_then(|execution| execution.inner.lock().awaits_grant(&ticket)) {
                Some(true) => {
                    grants.push(Message { source: Source::Grant(ticket), at, value: value.clone() })
                }
                Some(false) => {}
                None => returned.push(ticket),
            }
        }
        if !returned.is_empty() {
            send_exchanges(cx, [(limiter, Exchange { returned, ..Exchange::default() })].into());
        }
        if let Some(execution) = execution.filter(|_| !grants.is_empty()) {
            self.receive(cx, &execution, grants);
        }
    }

    fn receive(&mut self, cx: &Context, execution: &Execution, messages: Vec<Message>) {
        let Some(head) = &mut self.run else { return };
        (head.messages, head.revision) = (head.messages + messages.len(), head.revision + 1);
        for message in messages {
            let (row, mut inner) = (value::encode_own(&message), execution.inner.lock());
            inner.waits.wake_for(&message.source);
            cx.put_row(&inner.history.inbox.push(message), &row);
        }
        execution.notify();
        self.save(cx);
    }
}

pub(super) fn signal_message(cx: &Context, name: String, value: &Value) -> Result<Message, Status> {
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) {
        return Err(invalid("the name of the signal", &format!("it must have 1 to {NAME_BYTES_MAX} bytes")));
    }
    value::check_json(value, VALUE_BYTES_MAX).map_err(|why| invalid("the value of the signal", &why))?;
    let at = value::unix_ms(cx.node_ref().now());
    Ok(Message { source: Source::Signal(name), at, value: value::encode_own(value) })
}
