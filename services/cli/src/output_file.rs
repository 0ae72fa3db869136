//! An output file or directory that is private, and appears only once it is complete.

use std::path::{Path, PathBuf};

use qmesh::files::{self, Access, Draft};
use qmesh_services::store::Embedded;
use qmesh_terminal::{exit::Problem, text};
use tempfile::TempDir;

const TEMPORARY_PREFIX: &str = ".qmesh-export-";

/// Creates a private temporary file next to `file`. It is removed on drop.
pub(crate) fn create_temporary(file: &Path, force: bool) -> Result<Draft, Problem> {
    let name = text::path(file);
    let is_store = || {
        Embedded::is_store(file)
            .map_err(|why| Problem::usage(format!("{name} exists, and cannot be read: {why}")))
    };
    match file.symlink_metadata() {
        Ok(found) if !found.is_file() => {
            Err(Problem::usage(format!("{name} is not a regular file")).hint("write - for standard output"))
        }
        Ok(_) if is_store()? => {
            Err(Problem::usage(format!("{name} is the file of a store"))
                .hint("write the backup to another file"))
        }
        Ok(_) if !force => Err(Problem::usage(format!("{name} exists")).hint("use --force to overwrite it")),
        _ => Draft::create(file, Access::Private)
            .map_err(|why| Problem::usage(format!("{name} cannot be written: {why}"))),
    }
}

/// Gives the temporary file its name. Only `force` replaces a file that has appeared in the meantime.
pub(crate) fn commit(temporary: Draft, force: bool) -> std::io::Result<()> {
    if force { temporary.commit() } else { temporary.commit_new() }
}

/// Creates a private temporary directory next to `directory`, which must not exist. It is removed on drop.
pub(crate) fn create_temporary_directory(directory: &Path) -> Result<TempDir, Problem> {
    let (name, mut builder) = (text::path(directory), tempfile::Builder::new());
    if directory.symlink_metadata().is_ok() || directory == Path::new("-") {
        return Err(Problem::usage(format!("{name} is not a new directory")).hint("choose another name"));
    }
    #[cfg(unix)]
    builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700));
    let created = builder.prefix(TEMPORARY_PREFIX).tempdir_in(parent_directory(directory));
    created.map_err(|why| Problem::usage(format!("{name} cannot be written: {why}")))
}

/// The temporary directories of other commands beside `own`. A killed command leaves one.
pub(crate) fn other_temporary_directories(own: &TempDir) -> std::io::Result<Vec<PathBuf>> {
    let mut others = Vec::new();
    for entry in parent_directory(own.path()).read_dir()? {
        let (entry, own_name) = (entry?, own.path().file_name());
        let name = entry.file_name();
        if name.to_string_lossy().starts_with(TEMPORARY_PREFIX) && own_name != Some(&name) {
            others.push(entry.path());
        }
    }
    Ok(others)
}

/// Syncs the temporary directory and its files, and renames it to `directory`.
pub(crate) fn persist_directory(mut temporary: TempDir, directory: &Path) -> std::io::Result<()> {
    for file in temporary.path().read_dir()? {
        std::fs::File::options().write(true).open(file?.path())?.sync_all()?;
    }
    files::rename(temporary.path(), directory)?;
    temporary.disable_cleanup(true);
    Ok(())
}

fn parent_directory(file: &Path) -> &Path {
    file.parent()
        .filter(|parent_directory| !parent_directory.as_os_str().is_empty())
        .unwrap_or_else(|| Path::new("."))
}
