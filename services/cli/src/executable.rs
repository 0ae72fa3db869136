//! Finds the program that a command line names, as the system's shell does.

use std::{
    env,
    ffi::OsStr,
    path::{Path, PathBuf},
};

use tokio::process::Command;

/// The extensions of the files that Windows can start, in the order of the default `PATHEXT`.
const WINDOWS_EXTENSIONS: [&str; 4] = ["com", "exe", "bat", "cmd"];

/// Returns a command that runs `program`. On Windows, [`Command::new`] alone tries only the extension `exe`, so
/// it does not find `npm`, which is `npm.cmd`.
pub(crate) fn command(program: &OsStr) -> Command {
    let search_path = env::var_os("PATH").filter(|_| cfg!(windows));
    let found = search_path.and_then(|search_path| with_windows_extension(program.as_ref(), &search_path));
    Command::new(found.unwrap_or_else(|| program.into()))
}

#[cfg(unix)]
pub(crate) fn shell(text: &str) -> Command {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", text]);
    command
}

#[cfg(windows)]
pub(crate) fn shell(text: &str) -> Command {
    let mut command = Command::new("cmd");
    // With /S, cmd removes only the outer quotes.
    command.args(["/S", "/C"]).raw_arg(format!("\"{text}\""));
    command
}

fn with_windows_extension(program: &Path, search_path: &OsStr) -> Option<PathBuf> {
    let complete = |path: &Path| {
        let candidates = WINDOWS_EXTENSIONS.map(|extension| path.with_added_extension(extension));
        candidates.into_iter().find(|candidate| candidate.is_file())
    };
    if program.components().count() > 1 {
        return complete(program);
    }
    // An empty entry must not select a file of the current directory.
    env::split_paths(search_path)
        .filter(|directory| !directory.as_os_str().is_empty())
        .find_map(|directory| complete(&directory.join(program)))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_batch_file_is_found_in_the_order_of_the_search_path() {
        let first = tempfile::tempdir().unwrap();
        let second = tempfile::tempdir().unwrap();
        // Node.js also installs a shell script `npm`, which Windows cannot start.
        for name in ["npm", "npm.cmd", "python3.13.cmd", "python3.13.exe"] {
            fs::write(first.path().join(name), "").unwrap();
        }
        fs::write(second.path().join("npm.exe"), "").unwrap();
        let search_path = env::join_paths([first.path(), second.path()]).unwrap();
        let find = |program: &Path| with_windows_extension(program, &search_path);

        assert_eq!(find("npm".as_ref()), Some(first.path().join("npm.cmd")));
        assert_eq!(find("python3.13".as_ref()), Some(first.path().join("python3.13.exe")));
        assert_eq!(find(&second.path().join("npm")), Some(second.path().join("npm.exe")));
        assert_eq!(find("yarn".as_ref()), None);
    }
}
