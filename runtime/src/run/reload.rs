//! Applies changed settings to a running node on SIGHUP, and logs which ones need a restart.

use clap::FromArgMatches as _;
use futures_util::FutureExt as _;
use qmesh_transport::Identity;

use crate::{
    handle::Node,
    run::{
        args::NodeArgs,
        logs::{self, Logs},
        problem::ProgramError,
        rules, secrets,
        service_manager::{self, State},
        settings::Settings,
    },
};

/// Reloads the settings of a running node.
#[derive(Debug)]
pub struct Reloader {
    /// The most recently loaded settings.
    pub settings: Settings,
    /// The node.
    pub node: Node,
    /// The node's identity.
    pub identity: Identity,
    /// The log of the process.
    pub logs: Logs,
}

impl Reloader {
    /// Reloads the settings, and applies those that can change at run time. If any setting is invalid,
    /// nothing changes.
    pub fn reload(&mut self) {
        let notifies_manager = service_manager::is_ready(&self.node);
        if notifies_manager {
            service_manager::notify(State::Reloading);
        }
        let reloads = self.node.inner().tree().group("reload");
        let applied = reloads.run(async { self.apply() }).now_or_never().flatten();
        match applied.unwrap_or_else(|| Err(ProgramError::failed("the reload has panicked"))) {
            Ok(changes) if changes.is_empty() => {
                tracing::info!(target: "qmesh::run", "SIGHUP: no setting has changed");
            }
            Ok(changes) => changes.iter().for_each(|change| {
                tracing::info!(target: "qmesh::run", "SIGHUP: {change}");
            }),
            Err(error) => {
                let error = error.to_string().replace('\n', "; ");
                tracing::error!(target: "qmesh::run", "SIGHUP: all settings stay as they are: {error}");
            }
        }
        if notifies_manager {
            service_manager::notify(State::Ready);
        }
    }

    /// Rereads the settings and applies them. Returns human-readable descriptions of the changes.
    fn apply(&mut self) -> Result<Vec<String>, ProgramError> {
        let settings = self.settings.reread()?;
        let args = NodeArgs::from_arg_matches(&settings.matches)
            .map_err(|error| ProgramError::usage(error.to_string()))?;
        let rules = args.authorize.as_deref().map(rules::read).transpose()?;
        // Nothing can fail from here on.
        let mut changes = Vec::new();
        if rules::replace(&self.node, rules) {
            changes.push(match &args.authorize {
                Some(file) => format!("the rules in {} apply now", file.display()),
                None => "the rules were removed: every member and client may call everything".to_owned(),
            });
        }
        for changed in settings.changes(&self.settings) {
            let (key, value) = (changed.setting.key, changed.value.as_deref().map(secrets::hide_within));
            let value = value.as_deref().unwrap_or("its default");
            changes.extend(match key {
                "authorize" => None,
                "log" if self.logs.set(&args.log.clone().unwrap_or_else(logs::of_a_node)) => {
                    Some(format!("the log shows {value} now"))
                }
                _ => Some(format!("{key} is {value} in the settings; restart the program to apply it")),
            });
        }
        let program_keys = settings.changed_keys(&self.settings);
        changes.extend(
            program_keys.iter().map(|key| format!("{key} has changed; restart the program to apply it")),
        );
        changes.extend(self.renew());
        self.settings = settings;
        Ok(changes)
    }

    /// Applies the certificate, key and trusted CAs on disk, and starts a renewal if one is due.
    fn renew(&self) -> Option<String> {
        let node = self.node.inner();
        let has_changed = node.report_renewal(node.reload_credentials(&self.identity));
        node.renewal_checks.bump();
        has_changed.then(|| "the new certificate applies now".to_owned())
    }
}
