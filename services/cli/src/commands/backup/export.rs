//! `qmesh backup`. It copies the mailboxes first. While durable services hold back their commits, it then starts their
//! snapshots, and reads only the newest messages.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use anyhow::Context as _;
use qmesh::durable::STATE_PREFIX;
use qmesh_services::mailbox::{
    self,
    backup::{__cli::Spool, BackupError, Backups, Contents},
};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{self, OutputFormat},
    text,
};
use serde_json::json;
use tokio::{
    fs::{self, File},
    time::Instant,
};

use super::{
    FORMAT, MAILBOXES_FILE, MANIFEST_FILE, Manifest, completeness::Inventory, policy, progress, state_file,
    with_hint,
};
use crate::{
    commands::{
        mailbox::backup::{Connections, InstanceArgs, describe_damage, explain},
        state::{
            backup::check_for_damage,
            instances::{Instances, MeshTarget},
            print::report,
            snapshots::{DEFAULT_HOLD_MAX, Exported, export_at_one_instant},
        },
    },
    connect::Target,
    output_file::{create_temporary_directory, other_temporary_directories, persist_directory},
    parse::{durations, paths},
};

/// How long a backup waits for an unavailable mailbox instance before the hold.
const MAILBOX_WAIT: Duration = Duration::from_secs(5);
/// The same during the hold.
const HELD_MAILBOX_WAIT: Duration = Duration::from_millis(500);
/// Maximum passes over the mailboxes before the hold.
const PASSES_MAX: usize = 8;
/// The hold begins after a pass that takes less than this.
const SHORT_PASS: Duration = Duration::from_millis(200);
/// The messages that have been read so far. The finished backup does not have this file.
const SPOOL_FILE: &str = "mailboxes.spool";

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
    /// Fail instead of delaying durable calls for longer than this. They wait while the snapshots start (default: 5s).
    #[arg(long, value_name = "DURATION", value_parser = durations::parse_seconds)]
    hold_max: Option<Duration>,
    /// Fail if any node does not answer, even one without data. It may be the only one that knows of a missing service.
    #[arg(long, conflicts_with = "services")]
    require_all_nodes: bool,
    #[command(flatten)]
    mesh: MeshTarget,
}

/// What a backup has written.
struct Written {
    manifest: Manifest,
    damaged_messages: u64,
    /// What the backup lacks of the policy, and why.
    unsaved_policy: Option<String>,
    held: Duration,
    /// `None` if the command names its services.
    inventory: Option<Inventory>,
}

/// The mailboxes, while they are copied.
struct Mailboxes {
    backups: Backups<Connections>,
    spool: Spool<File>,
}

/// Runs the command.
///
/// # Errors
/// An instance is unavailable, or the directory cannot be written.
pub(crate) async fn run(args: Args, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let temporary = create_temporary_directory(&args.directory)?;
    // The parent may be writable, but not readable.
    for other in other_temporary_directories(&temporary).unwrap_or_default() {
        output::notice(
            &format!("unless another backup is running, delete the incomplete {}", text::path(&other)),
            output,
        );
    }
    let written = tokio::select! {
        biased;
        written = Box::pin(write(&args, temporary.path(), output)) => written,
        never = progress::show(temporary.path(), output) => match never {},
    };
    let Written { manifest, damaged_messages, unsaved_policy, held, inventory } =
        written.map_err(|error| with_hint(error, "no backup was written"))?;
    persist_directory(temporary, &args.directory)
        .with_context(|| format!("{} cannot be written", text::path(&args.directory)))?;
    if let Some(inventory) = inventory {
        inventory.remember();
        inventory.warn_of_unasked_nodes();
    }
    let (mut facts, held_ms) = (json!(manifest), u64::try_from(held.as_millis())?);
    facts["held_ms"] = held_ms.into();
    report(&facts, &manifest.summary("saved"), output)?;
    if !manifest.services.is_empty() {
        output::notice_on_terminal(
            &format!("durable calls have waited for {}", text::duration_ms(held_ms)),
            output,
        );
    }
    anyhow::ensure!(damaged_messages == 0, Problem::new(Exit::Failed, describe_damage(damaged_messages)));
    manifest.services.values().try_for_each(check_for_damage)?;
    if let Some(part) = unsaved_policy {
        return Err(Problem::new(Exit::Failed, format!("the backup is written, but lacks {part}")).into());
    }
    Ok(ExitCode::SUCCESS)
}

async fn write(args: &Args, directory: &Path, output: OutputFormat) -> anyhow::Result<Written> {
    let (mut instances, mut has_mailboxes, mut inventory) = Box::pin(connect(args)).await?;
    let mut mailboxes = None;
    if has_mailboxes {
        let mut opened = Box::pin(Mailboxes::open(&args.mesh.target, directory, output)).await?;
        if !instances.services.is_empty() {
            opened = Box::pin(opened.prepare_for_hold()).await?;
            // Instances may have come and gone during the copy.
            instances.close().await;
            (instances, has_mailboxes, inventory) = Box::pin(connect(args)).await?;
            anyhow::ensure!(has_mailboxes, unread(&BackupError::Moved));
        }
        mailboxes = Some(opened);
    }
    let mut manifest = Manifest {
        format: FORMAT,
        services: BTreeMap::new(),
        messages: None,
        has_policy: false,
        policy_checksum: None,
    };
    let mut unsaved_policy = None;
    if inventory.is_some() {
        let why = Box::pin(policy::save(&mut instances.entry, directory, &mut manifest)).await?;
        unsaved_policy = why.map(|why| format!("the policy's drains, rollouts and aborts: {why}"));
    }
    let mut files = Vec::new();
    for service in instances.services.keys() {
        files.push((service.clone(), File::create_new(state_file(directory, service)).await?));
    }
    // A message that an entity has yet to handle must not be acknowledged before it is read.
    let read_newest = async {
        let Some(mailboxes) = &mut mailboxes else { return Ok(()) };
        Box::pin(mailboxes.update()).await
    };
    let hold_max = args.hold_max.unwrap_or(DEFAULT_HOLD_MAX);
    let Exported { trailers, held } =
        Box::pin(export_at_one_instant(&mut instances, files, hold_max, read_newest)).await?;
    instances.close().await;
    let mut contents = Contents::default();
    if let Some(mailboxes) = mailboxes {
        contents = Box::pin(mailboxes.write(directory)).await?;
        manifest.messages = Some(contents.all_messages());
    }
    manifest.services = trailers;
    fs::write(directory.join(MANIFEST_FILE), format!("{:#}\n", json!(manifest))).await?;
    Ok(Written { manifest, damaged_messages: contents.damaged, unsaved_policy, held, inventory })
}

/// Connects to the durable services, and checks that none is missing. Also returns whether the backup has mailboxes.
async fn connect(args: &Args) -> anyhow::Result<(Instances, bool, Option<Inventory>)> {
    let is_whole = args.services.is_empty();
    let is_named = |service: &str| args.services.iter().any(|named| named == service);
    let durable = Vec::from_iter(args.services.iter().filter(|it| *it != mailbox::SERVICE).cloned());
    let mut instances = Instances::connect(&args.mesh.target, (!is_whole).then_some(&durable)).await?;
    let is_covered = |service: &str| match service.strip_prefix(STATE_PREFIX) {
        Some(durable) => is_whole || is_named(durable),
        None => is_whole && service == mailbox::SERVICE,
    };
    instances.require_all_nodes(&args.mesh.without, is_covered, MeshTarget::remedy).await?;
    if !is_whole {
        return Ok((instances, is_named(mailbox::SERVICE), None));
    }
    let mut servers =
        BTreeMap::from_iter(instances.services.iter().map(|(it, nodes)| (it.clone(), nodes[0].clone())));
    let mailboxes = instances.entry.services().await?.into_iter().filter(|it| it.name == mailbox::SERVICE);
    servers.extend(mailboxes.filter_map(|mut it| Some((it.name, it.nodes.pop()?))));
    let (has_mailboxes, is_empty) = (servers.contains_key(mailbox::SERVICE), servers.is_empty());
    // The export of the mailboxes checks their instances itself.
    instances.require_all_stores(|service| !has_mailboxes || service != mailbox::SERVICE).await?;
    let mut inventory = Inventory::new(&args.mesh, servers)?;
    inventory.check(&mut instances, &args.mesh).await?;
    if args.require_all_nodes {
        inventory.require_all_answers(&mut instances, &args.mesh).await?;
    }
    anyhow::ensure!(!is_empty, Problem::new(Exit::NotSent, "no node serves mailboxes or a durable service"));
    Ok((instances, has_mailboxes, Some(inventory)))
}

impl Mailboxes {
    async fn open(target: &Target, directory: &Path, output: OutputFormat) -> anyhow::Result<Self> {
        let mut backups = InstanceArgs::of(target).open(None, output).await?.0.retry_deadline(MAILBOX_WAIT);
        let file =
            File::options().read(true).write(true).create_new(true).open(directory.join(SPOOL_FILE)).await?;
        let spool = backups.spool(file).await.map_err(|error| unread(&error))?;
        Ok(Self { backups, spool })
    }

    /// Copies until few messages remain.
    async fn prepare_for_hold(mut self) -> anyhow::Result<Self> {
        for _ in 0..PASSES_MAX {
            let started = Instant::now();
            Box::pin(self.update()).await?;
            if started.elapsed() < SHORT_PASS {
                break;
            }
        }
        Ok(Self { backups: self.backups.retry_deadline(HELD_MAILBOX_WAIT), ..self })
    }

    async fn update(&mut self) -> anyhow::Result<()> {
        Ok(self.backups.update(&mut self.spool).await.map_err(|error| unread(&error))?)
    }

    async fn write(self, directory: &Path) -> anyhow::Result<Contents> {
        let file = File::create_new(directory.join(MAILBOXES_FILE)).await?;
        let contents = self.spool.write(file).await.context("the mailboxes cannot be written")?;
        fs::remove_file(directory.join(SPOOL_FILE)).await?;
        Ok(contents)
    }
}

fn unread(error: &BackupError) -> Problem {
    explain(error, "the mailboxes were not read")
}
