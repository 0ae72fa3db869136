//! Turns an operator's change into entries. Pure.

mod files;
mod restores;
mod rollouts;
mod state;

pub(crate) use self::state::{Edit, Instance, MeshView};
use crate::{
    policy::{
        change::{Change, ChangeError},
        entry::Value,
    },
    report::policy::Drained,
};

impl Edit<'_> {
    /// Makes the requested change. It adds no entry if there is nothing to change.
    pub(crate) fn run(&mut self) -> Result<(), ChangeError> {
        let drains = self.entries.drained();
        match self.request.change {
            Change::Apply(policy) => self.apply(policy.clone())?,
            Change::Undo => self.undo()?,
            Change::Drain(drained) if !drains.contains(drained) => self.add(Value::Drain(drained.clone())),
            Change::Undrain(Drained { node, service: Some(_) }) if drains.contains(&Drained::node(node)) => {
                return Err(ChangeError::NodeIsDrained(node.clone()));
            }
            Change::Undrain(ended) => {
                let ends = |it: &Drained| it == ended || (ended.service.is_none() && it.node == ended.node);
                drains.into_iter().filter(ends).for_each(|drained| self.add(Value::Undrain(drained)));
            }
            Change::Restore(saved) => self.restore(saved)?,
            Change::Start(policy) => self.start(policy)?,
            Change::Rollout { service, version, action } => {
                self.control(service, version.as_deref(), *action)?
            }
            Change::Drain(_) | Change::Renew => {}
        }
        self.check_versions_remain()
    }
}
