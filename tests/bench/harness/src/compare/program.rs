//! Finds the binary that runs a system: the current executable, or the binary of another package in the
//! workspace.

use std::{
    env,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};

use crate::system::{Binary, Entry};

/// The binary that runs this system. Builds it if it belongs to another package.
pub(super) fn of(system: &Entry) -> Result<PathBuf> {
    let current_exe = env::current_exe()?;
    match system.program {
        Binary::Local(_) => Ok(current_exe),
        Binary::Package(package) => built(package, &current_exe),
    }
}

/// Whether a command is in the search path.
pub(super) fn is_installed(command: &str) -> bool {
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path).any(|folder| folder.join(command).is_file())
}

/// Builds the binary of `package` into the directory of `current_exe`, with the same profile, and returns its
/// path. Cargo does nothing if the binary is up to date.
fn built(package: &str, current_exe: &Path) -> Result<PathBuf> {
    let folder = current_exe.parent().context("the binary has no parent directory")?;
    let target = folder.parent().context("the binary is not in a target directory")?;
    let release = folder.file_name().is_some_and(|profile| profile == "release");
    let built = Command::new(env!("CARGO"))
        .args(["build", "--quiet", "--package", package])
        .args(release.then_some("--release"))
        .args(["--manifest-path", concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml")])
        .arg("--target-dir")
        .arg(target)
        .status()?;
    ensure!(built.success(), "{package} does not build");
    Ok(folder.join(package))
}
