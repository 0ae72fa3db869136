//! `qmesh restore`. It verifies every file, restores the policy, pauses the services, imports them, and only then resumes them.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::Context as _;
use qmesh::{
    diagnostics::About,
    durable::{Listed, STATE_PREFIX},
};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{self, OutputFormat},
    text,
};
use serde_json::json;
use tokio::fs::File;

use super::{MAILBOXES_FILE, Manifest, policy, read_manifest, state_file, with_hint};
use crate::{
    commands::{
        mailbox::{
            backup::{InstanceArgs, explain},
            import::{check, print_remarks},
        },
        state::{
            backup::upload,
            instances::{Instances, MeshTarget},
            print::report,
        },
    },
    parse::{paths, text_stream::TextStream},
};

/// Arguments of `qmesh restore`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  qmesh restore monday

Start the nodes with --await-restore first. \
After an interruption the services stay paused; repeat the command with --replace.")]
pub(crate) struct Args {
    /// A directory from `qmesh backup`.
    #[arg(value_parser = paths::parser())]
    directory: PathBuf,
    /// Delete all entities that these services store now. Messages in mailboxes stay.
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    mesh: MeshTarget,
}

/// Runs the command.
///
/// # Errors
/// The backup is damaged, or an instance is unavailable.
pub(crate) async fn run(args: Args, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let (directory, manifest) = (&args.directory, read_manifest(&args.directory)?);
    let unchanged = |error| with_hint(error, "nothing was restored");
    let mut instances = Box::pin(verify(&args, &manifest)).await.map_err(unchanged)?;
    let mut mailboxes = None;
    if manifest.messages.is_some() {
        let opening = InstanceArgs::of(&args.mesh.target).open(manifest.messages, output);
        mailboxes = Some(Box::pin(opening).await.map_err(unchanged)?);
    }
    // First, so that no restored reminder or outbox reaches an aborted version.
    let restoring = policy::restore_if_possible(directory, &manifest, &args.mesh.target, output);
    let has_policy = Box::pin(restoring).await.map_err(|error| with_hint(error, "no data was restored"))?;
    let importing = async {
        instances.set_paused(true, true).await?;
        for service in manifest.services.keys() {
            let (arguments, file) = (json!({ "replace": args.replace }), state_file(directory, service));
            upload(instances.any(service), "import", arguments, &file).await.context(service.clone())?;
        }
        if let Some((mut backups, _bar)) = mailboxes {
            // The entities have forgotten the messages that they handled after the backup.
            let input = TextStream::new(File::open(directory.join(MAILBOXES_FILE)).await?);
            let imported = Box::pin(backups.import_for_rollback(input)).await;
            print_remarks(
                &imported.map_err(|error| explain(&error, "the mailboxes may be partly restored"))?,
                output,
            );
        }
        Ok(())
    };
    let paused = "the restore is incomplete, so its services stay paused; repeat it with --replace";
    Box::pin(importing).await.map_err(|error| with_hint(error, paused))?;
    let restored = "everything is restored; finish with `qmesh state resume --all`";
    instances.set_paused(false, true).await.map_err(|error| with_hint(error, restored))?;
    let mut facts = json!(manifest);
    facts["lacks_policy"] = (!has_policy).into();
    report(&facts, &manifest.summary("restored"), output)?;
    let abouts =
        instances.entry.abouts().await.context("the restore is complete, but a later query failed")?;
    instances.close().await;
    for service in BTreeSet::from_iter(abouts.values().flatten().flat_map(About::paused_services)) {
        output::notice(
            &format!("{service} is not in the backup, and stays paused until `qmesh state resume`"),
            output,
        );
    }
    Ok(ExitCode::SUCCESS)
}

/// Checks that the files are whole and belong together, and that the mesh can take them.
async fn verify(args: &Args, manifest: &Manifest) -> anyhow::Result<Instances> {
    let foreign = |file: &Path| Problem::usage(format!("{} is from another backup", text::path(file)));
    if let Some(messages) = manifest.messages {
        let file = args.directory.join(MAILBOXES_FILE);
        let input = File::open(&file).await.with_context(|| text::path(&file))?;
        let contents = check(input).await.with_context(|| text::path(&file))?;
        anyhow::ensure!(contents.all_messages() == messages, foreign(&file));
    }
    policy::read(&args.directory, manifest)?;
    let names = Vec::from_iter(manifest.services.keys().cloned());
    let mut instances = Instances::connect(&args.mesh.target, Some(&names)).await?;
    let is_covered = |admin: &str| {
        admin.strip_prefix(STATE_PREFIX).is_some_and(|service| manifest.services.contains_key(service))
    };
    instances.require_all_nodes(&args.mesh.without, is_covered, MeshTarget::remedy).await?;
    for (service, trailer) in &manifest.services {
        let (node, file) = (instances.any(service), state_file(&args.directory, service));
        if !args.replace && !node.call::<Vec<Listed>>("list", json!({ "after": null })).await?.is_empty() {
            let problem = Problem::new(Exit::ServiceError, format!("the store of {service} has entities"));
            return Err(problem.hint("`--replace` deletes all of them").into());
        }
        let last = upload(node, "check", json!({}), &file).await.with_context(|| text::path(&file))?;
        anyhow::ensure!(last["end"] == *trailer, foreign(&file));
    }
    Ok(instances)
}
