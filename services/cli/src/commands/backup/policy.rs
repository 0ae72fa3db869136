//! The policy in a backup: its file, and its state.

use std::{path::Path, process::ExitCode};

use anyhow::Context as _;
use qmesh::{
    diagnostics::ControlClient,
    files,
    policy::{Change, ChangeError, PolicyStatus, SavedPolicy},
};
use qmesh_terminal::{
    exit::Problem,
    output::{self, OutputFormat},
    text,
};
use tokio::fs;
use xxhash_rust::xxh3::xxh3_64;

use super::{Manifest, read_manifest};
use crate::{
    commands::policy::change::{Editor, exit_code, is_everywhere, report},
    connect::{Target, operator::OperatorArgs},
};

const POLICY_FILE: &str = "policy.toml";
const POLICY_STATE_FILE: &str = "policy.json";

/// Writes the files of the policy, if the mesh has one, and notes them in the manifest. Returns why its state is
/// missing, which is no reason to save no data.
pub(super) async fn save(
    node: &mut ControlClient,
    directory: &Path,
    manifest: &mut Manifest,
) -> anyhow::Result<Option<ChangeError>> {
    let (source, missing) = match node.saved_policy().await {
        Ok(None) => return Ok(None),
        Ok(Some(saved)) => {
            let json = serde_json::to_string(&saved)?;
            manifest.policy_checksum = Some(checksum(&json));
            fs::write(directory.join(POLICY_STATE_FILE), json).await?;
            (saved.source(), None)
        }
        Err(why) => {
            let PolicyStatus { source, drained, canaries, excluded, .. } =
                node.policy_status().await.context("the policy cannot be saved")?;
            let has_state = !(drained.is_empty() && canaries.is_empty() && excluded.is_empty());
            (source, has_state.then_some(why))
        }
    };
    manifest.has_policy = !source.is_empty();
    if manifest.has_policy {
        fs::write(directory.join(POLICY_FILE), source).await?;
    }
    Ok(missing)
}

pub(super) fn read(directory: &Path, manifest: &Manifest) -> Result<Option<SavedPolicy>, Problem> {
    let file = directory.join(POLICY_STATE_FILE);
    let read = |expected: &String| {
        let json = files::read_text(&file, files::BYTES_MAX).map_err(|why| why.to_string())?;
        if checksum(&json) != *expected {
            return Err("it is damaged, or from another backup".to_owned());
        }
        serde_json::from_str(&json).map_err(|why| why.to_string())
    };
    let invalid = |why: String| Problem::usage(format!("{} cannot be read: {why}", text::path(&file)));
    manifest.policy_checksum.as_ref().map(read).transpose().map_err(invalid)
}

fn checksum(json: &str) -> String {
    format!("{:016x}", xxh3_64(json.trim().as_bytes()))
}

/// The step of `qmesh restore`. Without a key that may sign the policy, it says what remains to do, and
/// returns `false`.
pub(super) async fn restore_if_possible(
    directory: &Path,
    manifest: &Manifest,
    target: &Target,
    output: OutputFormat,
) -> anyhow::Result<bool> {
    let signer = OperatorArgs::of(target);
    let command = match read(directory, manifest)? {
        Some(saved) if signer.may_sign_policy() => {
            return Box::pin(restore(directory, saved, &signer, output)).await.map(|_| true);
        }
        Some(_) => format!("restore {}", text::path(directory)),
        None if manifest.has_policy => format!("apply {}", text::path(&directory.join(POLICY_FILE))),
        None => return Ok(true),
    };
    output::notice(&format!("the policy needs the CA's signature: `qmesh policy {command}`"), output);
    Ok(false)
}

/// Runs `qmesh policy restore`.
///
/// # Errors
/// The backup has no policy, the key cannot sign, or no node responds.
pub(crate) async fn run(
    directory: &Path,
    signer: &OperatorArgs,
    output: OutputFormat,
) -> anyhow::Result<ExitCode> {
    let none = || {
        Problem::usage(format!("{} has no saved state of a policy", text::path(directory)))
            .hint("if it has a policy.toml, apply that, and repeat any drains, aborts and promotions")
    };
    let saved = read(directory, &read_manifest(directory)?)?.ok_or_else(none)?;
    let (has_changed, status) = Box::pin(restore(directory, saved, signer, output)).await?;
    report(has_changed, &status, output)?;
    Ok(exit_code(is_everywhere(&status)))
}

async fn restore(
    directory: &Path,
    saved: SavedPolicy,
    signer: &OperatorArgs,
    output: OutputFormat,
) -> anyhow::Result<(bool, PolicyStatus)> {
    let (source, mut editor) = (saved.source(), Editor::connect(signer).await?);
    // The mesh may not run the versions yet that the policy leaves in use.
    editor.force = true;
    let (has_changed, status) = editor.change(Change::Restore(Box::new(saved))).await?;
    editor.node.close().await;
    if status.source != source && !source.is_empty() {
        let file = text::path(&directory.join(POLICY_FILE));
        output::notice(
            &format!("the mesh keeps its other policy file; compare: `qmesh policy diff {file}`"),
            output,
        );
    }
    Ok((has_changed, status))
}
