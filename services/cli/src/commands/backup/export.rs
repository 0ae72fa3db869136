//! `qmesh backup`. All instances hold back their commits while the snapshots start, so the backup shows what a
//! crash of the whole mesh would have left.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    pin::pin,
    process::ExitCode,
    time::Duration,
};

use anyhow::Context as _;
use futures_util::future::try_join_all;
use qmesh_services::mailbox;
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::OutputFormat,
    text,
};
use serde_json::{Value, json};
use tokio::{
    fs::{self, File},
    sync::mpsc,
    time::timeout,
};

use super::{FORMAT, MAILBOXES_FILE, MANIFEST_FILE, Manifest, POLICY_FILE, state_file, with_hint};
use crate::{
    commands::{
        mailbox::backup::{InstanceArgs, describe_damage, explain},
        state::{
            backup::{check_for_damage, start_export, write_lines},
            connection::ADMIN_PREFIX,
            instances::{Instances, MeshTarget},
            print::report,
        },
    },
    output_file::{create_temporary_directory, persist_directory},
    parse::{durations, paths},
};

/// How often a hold is renewed.
const HOLD_RENEWAL: Duration = Duration::from_millis(500);

/// Arguments of `qmesh backup`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  qmesh backup monday
  qmesh backup orders shop.Order shop.Stock

Back up the directory of the certificate authority separately.")]
pub(crate) struct Args {
    /// A new directory. It is readable only by you, and appears only once complete.
    #[arg(value_parser = paths::parser())]
    directory: PathBuf,
    /// Only these durable services; mailbox.Mailbox stands for the mailboxes (default: everything that runs).
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    /// Fail instead of delaying durable calls for longer than this. They wait while the mailboxes are read.
    #[arg(long, value_name = "DURATION", value_parser = durations::parse_seconds, default_value = "10s")]
    hold_max: Duration,
    #[command(flatten)]
    mesh: MeshTarget,
}

/// Runs the command.
///
/// # Errors
/// An instance is unavailable, or the directory cannot be written.
pub(crate) async fn run(args: Args, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let temporary = create_temporary_directory(&args.directory)?;
    let written = Box::pin(write(&args, temporary.path(), output)).await;
    let (manifest, damaged) = written.map_err(|error| with_hint(error, "no backup was written"))?;
    persist_directory(temporary, &args.directory)
        .with_context(|| format!("{} cannot be written", text::path(&args.directory)))?;
    report(&json!(manifest), &manifest.summary("saved"), output)?;
    anyhow::ensure!(damaged == 0, Problem::new(Exit::Failed, describe_damage(damaged)));
    manifest.services.values().try_for_each(check_for_damage)?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the manifest, and the number of damaged messages.
async fn write(args: &Args, directory: &Path, output: OutputFormat) -> anyhow::Result<(Manifest, u64)> {
    let (is_whole, target) = (args.services.is_empty(), &args.mesh.target);
    let is_named = |service: &str| args.services.iter().any(|named| named == service);
    let durable = Vec::from_iter(args.services.iter().filter(|it| *it != mailbox::SERVICE).cloned());
    let mut instances = Instances::connect(target, (!is_whole).then_some(&durable)).await?;
    let is_covered = |service: &str| match service.strip_prefix(ADMIN_PREFIX) {
        Some(durable) => is_whole || is_named(durable),
        None => is_whole && service == mailbox::SERVICE,
    };
    instances.require_all_nodes(&args.mesh, is_covered).await?;
    let has_mailboxes = is_named(mailbox::SERVICE)
        || (is_whole && instances.entry.services().await?.iter().any(|it| it.name == mailbox::SERVICE));
    if is_whole {
        // The export of the mailboxes checks their instances itself.
        instances.require_all_stores(|service| !has_mailboxes || service != mailbox::SERVICE).await?;
    }
    let nothing = Problem::new(Exit::NotSent, "no node serves mailboxes or a durable service");
    anyhow::ensure!(has_mailboxes || !instances.services.is_empty(), nothing);
    let policy = if is_whole { instances.entry.policy_status().await?.source } else { String::new() };
    if !policy.is_empty() {
        fs::write(directory.join(POLICY_FILE), &policy).await?;
    }
    let mailboxes =
        if has_mailboxes { Some(Box::pin(InstanceArgs::of(target).open(None, output)).await?) } else { None };
    let mut contents = None;
    // A message that an entity has yet to handle must not be acknowledged before it is read.
    let read_mailboxes = async {
        if let Some((mut backups, _bar)) = mailboxes {
            let exported =
                Box::pin(backups.export(File::create(directory.join(MAILBOXES_FILE)).await?)).await;
            contents = Some(exported.map_err(|error| explain(&error, "the mailboxes were not read"))?);
        }
        Ok(())
    };
    let services = Box::pin(snapshot(&mut instances, directory, args.hold_max, read_mailboxes)).await?;
    instances.close().await;
    let messages = contents.as_ref().map(|contents| contents.all_messages());
    let manifest = Manifest { format: FORMAT, services, messages, has_policy: !policy.is_empty() };
    fs::write(directory.join(MANIFEST_FILE), format!("{:#}\n", json!(manifest))).await?;
    Ok((manifest, contents.map_or(0, |contents| contents.damaged)))
}

/// Exports all services as of one instant, and runs `while_held` before their commits continue. Returns the trailers.
async fn snapshot(
    instances: &mut Instances,
    directory: &Path,
    hold_max: Duration,
    while_held: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<BTreeMap<String, Value>> {
    if instances.services.is_empty() {
        return while_held.await.map(|()| BTreeMap::new());
    }
    let (before, mut exports) = (instances.hold(true).await?, Vec::new());
    // Each export has a sender until its snapshot is fixed.
    let (unfixed, mut all_fixed) = mpsc::channel::<()>(1);
    for service in Vec::from_iter(instances.services.keys().cloned()) {
        let (lines, unfixed) = (start_export(instances.any(&service)).await?, unfixed.clone());
        exports.push(async move {
            let file = File::create_new(state_file(directory, &service)).await?;
            anyhow::Ok((service, write_lines(lines, file, unfixed).await?["end"].take()))
        });
    }
    drop(unfixed);
    let holding = async {
        let mut held = pin!(timeout(hold_max, async { tokio::join!(all_fixed.recv(), while_held).1 }));
        let result = loop {
            match timeout(HOLD_RENEWAL, &mut held).await {
                Ok(result) => break result,
                Err(_is_due) => drop(instances.hold(true).await?),
            }
        };
        let after = instances.hold(false).await?;
        result.map_err(|_late| {
            let hint = "raise --hold-max, or wait until the mailboxes have a smaller backlog";
            Problem::new(Exit::Failed, "the backup has delayed durable calls for too long").hint(hint)
        })??;
        let changed = Problem::new(Exit::Failed, "an instance has started or committed during the backup");
        anyhow::ensure!(before == after && instances.are_unchanged().await?, changed.hint("try again"));
        Ok(())
    };
    Ok(BTreeMap::from_iter(tokio::try_join!(try_join_all(exports), holding)?.0))
}
