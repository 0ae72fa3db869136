//! Resumes a failed run for an operator, and its children for that run.

use qmesh::{Code, Context, Failure, ServiceClient as _, Status, durable::Storable as _};

use super::{RunState, Shared, report_to_parent, write_messages};
use crate::{
    contract::{Parent, RunStatus, RunsClient},
    head::{Head, History},
    ids,
    journal::{self, Journal},
    resumption::{self, Point, Resumption},
    schedule, value,
};

/// Maximum permanently failed steps that a resumed run remembers.
const REJECTED_KEYS_MAX: usize = 10_000;

impl RunState {
    pub(super) async fn resume_run(&mut self, cx: &Context, from: Option<&str>) -> Result<(), Status> {
        self.save(cx);
        let head = self.head(cx)?.clone();
        let resumed = match head.parent.as_ref().filter(|it| !it.id.starts_with(schedule::KEY_PREFIX)) {
            _ if head.info.status != RunStatus::Failed => {
                Err(refusal(format!("it is {}, not failed", head.info.status)))
            }
            Some(Parent { id, workflow, .. }) => {
                Err(refusal(format!("its parent has its failure; resume {id:?} of {workflow}")))
            }
            None => self.reopen(cx, head, from.map_or(Point::Failure, Point::Operation)).await,
        };
        resumed.map_err(|Status { code, message, .. }| {
            Status::new(code, format!("the run {:?} cannot resume: {message}", cx.key()))
        })
    }

    /// Makes the run report to this operation of its parent, and continues it unless it has completed.
    pub(super) async fn resume_for_parent(&mut self, cx: &Context, parent: Parent) -> Result<(), Status> {
        self.save(cx);
        let is_child = |head: &&mut Head| head.parent.as_ref().is_some_and(|it| it.is_same_run(&parent));
        let Some(head) = self.run.as_mut().filter(is_child) else {
            return Err(refusal("it has expired, or was deleted".to_owned()));
        };
        match head.info.status {
            // The parent was restored to a time before this response.
            status if head.parent.as_ref() == Some(&parent) => {
                if status.has_ended() {
                    report_to_parent(cx, head);
                }
                Ok(())
            }
            // An operator has skipped it too late.
            RunStatus::Completed => {
                head.parent = Some(parent);
                report_to_parent(cx, head);
                Ok(())
            }
            RunStatus::Failed | RunStatus::Cancelled => {
                let head = Head { parent: Some(parent), ..head.clone() };
                self.reopen(cx, head, Point::Harmless).await
            }
            status => Err(refusal(format!("it is {status}"))),
        }
    }

    async fn reopen(&mut self, cx: &Context, mut head: Head, point: Point<'_>) -> Result<(), Status> {
        let rows = cx.rows().await.map_err(|failure| Status::new(Code::Unavailable, failure.detail()))?;
        let mut history = History::read(&head, &rows).map_err(|why| Status::new(Code::DataLoss, why))?;
        let Resumption {
            mut journal,
            signals,
            reclaimed_signals,
            untaken_signals,
            rejected_keys,
            is_compensated,
            children,
        } = resumption::cut(
            cx.key(),
            &head,
            &history.journal,
            point,
            cx.dependency::<Shared>().settings.is_remote,
        )
        .map_err(refusal)?;
        signals.iter().for_each(|signal| history.inbox.put_back(signal));
        if let Some(taken) = reclaimed_signals.iter().find(|signal| !history.inbox.reclaim(signal)) {
            return Err(refusal(format!(
                "{taken} was put back and taken again; resume from its fork or earlier"
            )));
        }
        head.rejected_keys.extend(rejected_keys);
        head.resumes = head.resumes.saturating_add(1);
        if is_compensated || head.rejected_keys.len() > REJECTED_KEYS_MAX {
            // All steps get new keys.
            head.compensated_resumes = head.resumes;
            head.rejected_keys.clear();
        }
        for number in children {
            add_resuming_call(cx, &head, &mut journal, number).map_err(|why| refusal(why.to_string()))?;
        }
        (journal.len()..head.entries).for_each(|number| cx.delete_row(&journal::row(number)));
        history.journal = journal;
        history.journal.take_changed_rows().for_each(|(id, row)| cx.put_row(&id, &row));
        write_messages(cx, &mut head, std::mem::take(&mut history.inbox.changes));
        head.convert_to_format_2();
        head.reopen(history.journal.len(), value::unix_ms(cx.node_ref().now()));
        untaken_signals.iter().for_each(|name| head.info.add_untaken(name));
        self.run = Some(head);
        self.launch(cx, history);
        Ok(())
    }
}

fn add_resuming_call(cx: &Context, head: &Head, journal: &mut Journal, number: usize) -> Result<(), Failure> {
    let entry = &journal[number];
    let child = entry.child.as_ref().expect("only the entries of children resume");
    let operation = ids::of_operation(head, number, entry);
    let parent = Parent { workflow: cx.service().to_owned(), id: cx.key().to_owned(), operation };
    let call =
        cx.client_named::<RunsClient>(&child.workflow).by_key(&child.id).resume_child(parent).store()?;
    journal.update(number, |entry| entry.call = Some(call.into()));
    Ok(())
}

fn refusal(why: String) -> Status {
    Status::new(Code::FailedPrecondition, why)
}
