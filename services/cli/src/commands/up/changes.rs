//! Finds changed files by polling, which also works on network and container mounts.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fs::{self, File},
    hash::{DefaultHasher, Hasher as _},
    io::{self, BufRead as _, BufReader},
    mem,
    path::{Path, PathBuf},
    time::SystemTime,
};

/// Maximum directory entries in one search. Those nearest to its root come first.
pub(super) const WATCHED_ENTRIES_MAX: usize = 50_000;
/// Maximum scans for which files that keep changing delay the report of the others.
const BUSY_SCANS_MAX: u32 = 10;
/// The directories of dependencies and build output. Hidden entries are skipped too.
const SKIPPED: [&str; 7] =
    ["node_modules", "target", "__pycache__", "venv", "site-packages", "dist", "build"];

/// The files as of the last scan.
#[derive(Default)]
pub(super) struct Changes {
    stamps: BTreeMap<PathBuf, Stamp>,
    /// The hash of each file at its last reported change.
    hashes: BTreeMap<PathBuf, u64>,
    unreported: BTreeSet<PathBuf>,
    busy_scans: u32,
}

#[derive(PartialEq, Eq)]
struct Stamp {
    modified: Option<SystemTime>,
    length: u64,
}

impl Changes {
    /// Starts watching these files. A newly watched file counts as unchanged.
    pub(super) fn include(&mut self, mut files: Vec<PathBuf>) {
        files.retain(|path| !self.stamps.contains_key(path));
        self.stamps.extend(stamps(files));
    }

    /// Returns the files that were created or changed, once they have stayed the same for one scan.
    pub(super) fn scan(&mut self, files: Vec<PathBuf>) -> Vec<PathBuf> {
        let before = mem::replace(&mut self.stamps, stamps(files));
        let paths = before.keys().chain(self.stamps.keys());
        let changing: BTreeSet<_> =
            paths.filter(|path| before.get(*path) != self.stamps.get(*path)).cloned().collect();
        if !changing.is_empty() && self.busy_scans < BUSY_SCANS_MAX {
            self.busy_scans += 1;
            self.unreported.extend(changing);
            return Vec::new();
        }
        let mut settled: Vec<_> = self.unreported.difference(&changing).cloned().collect();
        self.busy_scans = 0;
        self.unreported = changing;
        // Otherwise a command that builds its own input, such as `tsc && node app.js`, would restart forever.
        settled.retain(|path| match hash(path) {
            Ok(hash) => self.hashes.insert(path.clone(), hash) != Some(hash),
            // A program keeps running while a build has removed its file.
            Err(_removed) => false,
        });
        if self.hashes.len() > WATCHED_ENTRIES_MAX {
            self.hashes.retain(|path, _| self.stamps.contains_key(path));
        }
        settled
    }
}

/// Adds the files below `root`, except those in `data_dir`. Returns whether the search was complete.
pub(super) fn search(root: &Path, data_dir: &Path, files: &mut Vec<PathBuf>) -> bool {
    let mut dirs = VecDeque::from([root.to_owned()]);
    let mut entries = 0;
    while let Some(dir) = dirs.pop_front() {
        // The programs cannot read an unreadable directory either.
        for entry in fs::read_dir(dir).into_iter().flatten().filter_map(Result::ok) {
            entries += 1;
            if entries > WATCHED_ENTRIES_MAX {
                return false;
            }
            let name = entry.file_name();
            let path = entry.path();
            if name.as_encoded_bytes().starts_with(b".") || path == data_dir {
                continue;
            }
            if !entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                files.push(path);
            } else if !SKIPPED.iter().any(|skipped| name == *skipped) {
                dirs.push_back(path);
            }
        }
    }
    true
}

fn stamps(files: Vec<PathBuf>) -> BTreeMap<PathBuf, Stamp> {
    let stamp = |path: PathBuf| {
        let file = fs::metadata(&path).ok().filter(fs::Metadata::is_file)?;
        Some((path, Stamp { modified: file.modified().ok(), length: file.len() }))
    };
    files.into_iter().filter_map(stamp).collect()
}

fn hash(path: &Path) -> io::Result<u64> {
    let mut file = BufReader::new(File::open(path)?);
    let mut hasher = DefaultHasher::new();
    while !file.fill_buf()?.is_empty() {
        hasher.write(file.buffer());
        file.consume(file.buffer().len());
    }
    Ok(hasher.finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_reported_once_it_has_settled_and_not_again_for_the_same_content() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("app.js");
        let mut changes = Changes::default();
        let mut scan = || changes.scan(vec![path.clone()]).len();
        fs::write(&path, "half").unwrap();
        assert_eq!(scan(), 0);
        fs::write(&path, "complete").unwrap();
        assert_eq!([scan(), scan(), scan()], [0, 1, 0]);
        File::options().write(true).open(&path).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        assert_eq!([scan(), scan()], [0, 0]);
        fs::remove_file(&path).unwrap();
        assert_eq!([scan(), scan()], [0, 0]);
    }
}
