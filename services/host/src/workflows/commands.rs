//! Parses the commands of a worker's workflow. Pure.

use std::sync::Arc;

use bytes::Bytes;
use qmesh::Backoff;
use qmesh_schema::Format;
use qmesh_workflows::{
    Limit,
    remote::{Command, Policy, RemoteCall, Work},
};
use serde::Deserialize;
use serde_json::Value;

use crate::{
    definition::Workflow,
    frame::OutboxCall,
    pack::{Elements, Malformed, Number, Parsed},
    types::{Types, WorkflowType},
};

pub(crate) struct Parser<'a> {
    pub(crate) workflow: &'a Workflow,
    pub(crate) types: &'a Types,
    pub(crate) format: Format,
    pub(crate) call: &'a dyn Fn(OutboxCall) -> Arc<dyn RemoteCall>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct OfferedPolicy {
    attempts: Option<Number>,
    backoff_ms: Option<(Number, Number)>,
    concurrency: Option<Number>,
    limits: Option<Vec<OfferedLimit>>,
    timeout_ms: Option<Number>,
    heartbeat_timeout_ms: Option<Number>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OfferedLimit {
    name: String,
    per: Option<String>,
    concurrency: Option<Number>,
    rate: Option<(Number, Number)>,
}

impl Parser<'_> {
    /// # Errors
    /// The message with which the run is blocked.
    pub(crate) fn parse(&self, commands: Bytes) -> Parsed<Vec<Command>> {
        let (mut commands, mut parsed) = (Elements::of_array(commands)?, Vec::new());
        while !commands.is_empty() && !matches!(parsed.last(), Some(Command::Return(_) | Command::Restart(_)))
        {
            parsed.push(self.command(Elements::of_array(commands.value()?)?)?);
        }
        Ok(parsed)
    }

    fn command(&self, mut command: Elements) -> Parsed<Command> {
        let kind: String = command.read()?;
        let index = |Number(index)| usize::try_from(index).unwrap_or(usize::MAX);
        Ok(match &*kind {
            "undo_step" => Command::UndoStep(command.read()?),
            "undo" => Command::Undo(command.read()?, (self.call)(OutboxCall::parse(&mut command)?)),
            "after" => Command::After {
                outcomes: command.read::<Vec<_>>()?.into_iter().map(index).collect(),
                task: command.read::<Option<Number>>()?.map_or(0, |Number(task)| task),
            },
            "cancel" => Command::Cancel(index(command.read()?)),
            "patch" => Command::Patch(command.read()?),
            "progress" => {
                Command::Progress(json("progress", &*self.value_type(&mut command)?, &mut command)?)
            }
            "attribute" => Command::Attribute(command.read()?, command.read()?),
            "return" => Command::Return(json("output", &self.workflow.output, &mut command)?),
            "restart" => Command::Restart(json("input of the restart", &self.workflow.input, &mut command)?),
            "fail" => {
                Command::Fail { message: command.read()?, cause: command.read::<Option<_>>()?.map(index) }
            }
            "block" => Command::Block(command.read()?),
            _ => {
                let name: String = command.read()?;
                let work =
                    self.work(&kind, command).map_err(|why| Malformed(format!("{kind} `{name}`: {why}")))?;
                Command::Begin(name, work)
            }
        })
    }

    fn work(&self, kind: &str, mut command: Elements) -> Parsed<Work> {
        Ok(match kind {
            "step" => {
                let (arguments, mut policy) = (command.optional()?, policy(&mut command)?);
                policy.concurrency.get_or_insert(self.workflow.step_concurrency);
                Work::Step { arguments, policy }
            }
            "call" => {
                let (call, policy) = ((self.call)(OutboxCall::parse(&mut command)?), policy(&mut command)?);
                if policy.timeout.or(policy.heartbeat_timeout).is_some() {
                    return Err(Malformed(
                        "a call has its timeout among its options, and no heartbeats".to_owned(),
                    ));
                }
                Work::Call { call, policy }
            }
            "sleep" => match (command.read()?, command.read()?) {
                (Number(unix_ms), Some(true)) => Work::SleepUntil { unix_ms },
                (time, _) => Work::Sleep(time.millis()),
            },
            "signal" => Work::Signal {
                value: self.value_type(&mut command)?,
                within: command.read::<Option<Number>>()?.map(Number::millis),
            },
            "child" => Work::Child {
                workflow: command.read()?,
                id: command.read()?,
                input: json("input", &*self.value_type(&mut command)?, &mut command)?,
                output: self.value_type(&mut command)?,
            },
            "now" => Work::Now,
            _ => return Err(Malformed("this node has no such command; upgrade qmesh".to_owned())),
        })
    }

    fn value_type(&self, command: &mut Elements) -> Parsed<Arc<WorkflowType>> {
        self.types.get(&command.read::<String>()?, self.format).map_err(Malformed)
    }
}

fn json(what: &str, value_type: &WorkflowType, command: &mut Elements) -> Parsed<Value> {
    value_type
        .to_json(command.value()?)
        .map_err(|why| Malformed(format!("the {what} cannot be stored: {why}")))
}

fn policy(command: &mut Elements) -> Parsed<Policy> {
    let OfferedPolicy { attempts, backoff_ms, concurrency, limits, timeout_ms, heartbeat_timeout_ms } =
        command.read::<Option<_>>()?.unwrap_or_default();
    let mut policy = Policy::DEFAULT;
    if let Some(attempts) = attempts {
        policy.attempts = count("the number of attempts", attempts)?;
    }
    if let Some((first, longest)) = backoff_ms {
        policy.backoff = Backoff::new(first.millis(), longest.millis());
    }
    if let Some(concurrency) = concurrency {
        policy.concurrency = Some(count("the concurrency", concurrency)? as usize);
    }
    policy.timeout = timeout_ms.map(Number::millis);
    policy.heartbeat_timeout = heartbeat_timeout_ms.map(Number::millis);
    for OfferedLimit { name, per, concurrency, rate } in limits.unwrap_or_default() {
        let mut limit = per.into_iter().fold(Limit::new(&name), Limit::per);
        if let Some(concurrency) = concurrency {
            limit = limit.concurrency(count("the concurrency of a limit", concurrency)?);
        }
        if let Some((starts, period)) = rate {
            limit = limit.rate(count("the rate of a limit", starts)?, period.millis());
        }
        policy.add_limit(limit);
    }
    Ok(policy)
}

fn count(what: &str, Number(number): Number) -> Parsed<u32> {
    let count = u32::try_from(number).unwrap_or(u32::MAX);
    (count > 0).then_some(count).ok_or_else(|| Malformed(format!("{what} is at least 1")))
}
