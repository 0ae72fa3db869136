//! `--watch`: restarts the programs whose files have changed.

use std::{
    collections::BTreeSet,
    env, panic,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use qmesh::{__cli::args::NodeArgs, NodeRef};
use qmesh_terminal::exit::Problem;
use tokio::{
    task::{JoinError, spawn_blocking},
    time::sleep,
};

use super::{
    application::{Application, Files, ProgramCopy},
    changes::{self, Changes, WATCHED_ENTRIES_MAX},
    sources::Sources,
    supervisor::Supervisor,
};
use crate::parse::procfile;

/// The pause between two scans of the files.
const WATCH_EVERY: Duration = Duration::from_millis(300);

/// The flags for restarts after changes.
#[derive(Debug, clap::Args)]
pub(super) struct WatchArgs {
    /// Restart a program when its executable, its source files, its command or its variables change.
    #[arg(short, long)]
    watch: bool,
    /// Also restart a program when this file, or a file in this directory, changes. May be repeated.
    #[arg(long, value_name = "PROGRAM=PATH", requires = "watch", value_parser = parse_path)]
    watch_path: Vec<WatchedPath>,
}

#[derive(Clone, Debug)]
struct WatchedPath {
    program: String,
    path: PathBuf,
}

/// Decides which copies to restart. All its paths are absolute.
pub(super) struct Watcher {
    application: Application,
    copies: Vec<ProgramCopy>,
    paths: Vec<WatchedPath>,
    root: PathBuf,
    data_dir: PathBuf,
    settings_file: PathBuf,
    /// The `Procfile` and the files of variables.
    definitions: Vec<PathBuf>,
    changes: Changes,
    was_complete: bool,
}

fn parse_path(text: &str) -> Result<WatchedPath, String> {
    let (program, path) = text.split_once('=').ok_or("write PROGRAM=PATH, as in web=templates")?;
    let path = Path::new(path).canonicalize().map_err(|error| format!("{path}: {error}"))?;
    Ok(WatchedPath { program: procfile::parse_name(program)?, path })
}

impl WatchArgs {
    pub(super) fn check(&self, files: &Files) -> Result<(), Problem> {
        self.watch_path.iter().try_for_each(|watched| files.check_listed(&watched.program))
    }
}

// === impl Watcher ===

impl Watcher {
    /// Records the current state of the files. Returns `None` without `--watch`.
    pub(super) fn new(
        args: WatchArgs,
        application: Application,
        copies: &[ProgramCopy],
        node: &NodeArgs,
    ) -> anyhow::Result<Option<Self>> {
        if !args.watch {
            return Ok(None);
        }
        let root = env::current_dir()?;
        let mut watcher = Self {
            copies: copies.to_vec(),
            paths: args.watch_path,
            data_dir: node.identity.data_dir.path.canonicalize()?,
            settings_file: root.join(node.config.as_deref().unwrap_or_else(|| Path::new("qmesh.toml"))),
            definitions: application.args.paths().iter().map(|path| root.join(path)).collect(),
            changes: Changes::default(),
            was_complete: true,
            application,
            root,
        };
        for (copy, sources) in
            copies.iter().zip(watcher.sources()).filter(|(copy, _)| copy.name == copy.program)
        {
            let program = &copy.program;
            if sources.files.is_empty()
                && sources.extensions.is_empty()
                && watcher.paths_of(copy).next().is_none()
            {
                tracing::info!(target: "qmesh::cli", "found no files of {program}; name them: --watch-path {program}=PATH");
            }
        }
        watcher.include_files();
        Ok(Some(watcher))
    }

    /// `supervisors` are in the order of the copies.
    pub(super) fn start(self, node: &NodeRef, supervisors: Vec<Arc<Supervisor>>) {
        let watcher = Arc::new(Mutex::new(self));
        let scan = move || watcher.lock().unwrap_or_else(PoisonError::into_inner).scan(&supervisors);
        drop(node.supervise("watch", move || {
            let scan = scan.clone();
            async move {
                loop {
                    sleep(WATCH_EVERY).await;
                    if let Err(Ok(payload)) =
                        spawn_blocking(scan.clone()).await.map_err(JoinError::try_into_panic)
                    {
                        panic::resume_unwind(payload);
                    }
                }
            }
        }));
    }

    fn scan(&mut self, supervisors: &[Arc<Supervisor>]) {
        let sources = self.sources();
        let files = self.files(&sources);
        let changed = self.changes.scan(files.clone());
        let definition = changed.iter().find(|path| self.definitions.contains(path));
        let redefined = if definition.is_some() { self.reload() } else { BTreeSet::new() };
        for ((copy, own), supervisor) in self.copies.iter().zip(&sources).zip(supervisors) {
            let affects = |path: &&PathBuf| {
                **path == self.settings_file
                    || self.paths_of(copy).any(|watched| path.starts_with(watched))
                    || own.depends_on(path, &sources, &files)
            };
            let cause = definition
                .filter(|_| redefined.contains(&copy.name))
                .or_else(|| changed.iter().find(affects));
            if let Some(path) = cause {
                let path = path.strip_prefix(&self.root).unwrap_or(path).display();
                tracing::info!(target: "qmesh::cli", "{path} has changed: restarting {}", copy.name);
                supervisor.restart(copy.launch.clone());
            }
        }
    }

    /// Reads the definitions again. Returns the names of the copies whose command or variables have changed.
    fn reload(&mut self) -> BTreeSet<String> {
        let mut redefined = BTreeSet::new();
        let copies = match self.application.args.read().and_then(|files| self.application.copies(&files)) {
            Ok(copies) => copies,
            Err(problem) => {
                tracing::warn!(target: "qmesh::cli", "the programs stay as they are: {problem}");
                return redefined;
            }
        };
        // The ports follow the order, so applying only a part could give two programs the same port.
        if !copies.iter().map(|copy| &copy.name).eq(self.copies.iter().map(|copy| &copy.name)) {
            tracing::warn!(target: "qmesh::cli", "restart `qmesh up` to add, remove or reorder programs");
            return redefined;
        }
        let differing = copies.iter().zip(&self.copies).filter(|(new, old)| new.launch != old.launch);
        redefined.extend(differing.map(|(new, _)| new.name.clone()));
        self.copies = copies;
        self.include_files();
        redefined
    }

    fn include_files(&mut self) {
        let files = self.files(&self.sources());
        self.changes.include(files);
    }

    fn sources(&self) -> Vec<Sources> {
        self.copies.iter().map(|copy| Sources::of(&copy.launch, &self.root)).collect()
    }

    fn paths_of(&self, copy: &ProgramCopy) -> impl Iterator<Item = &PathBuf> {
        self.paths.iter().filter(|watched| watched.program == copy.program).map(|watched| &watched.path)
    }

    /// Lists all watched files.
    fn files(&mut self, sources: &[Sources]) -> Vec<PathBuf> {
        let mut files = Vec::new();
        let mut is_complete = true;
        if sources.iter().any(|sources| !sources.extensions.is_empty()) {
            is_complete = changes::search(&self.root, &self.data_dir, &mut files);
            files.retain(|path| sources.iter().any(|sources| sources.may_import(path)));
        }
        for WatchedPath { path, .. } in &self.paths {
            is_complete &= changes::search(path, &self.data_dir, &mut files);
            files.push(path.clone());
        }
        if self.was_complete && !is_complete {
            tracing::warn!(
                target: "qmesh::cli",
                "only {WATCHED_ENTRIES_MAX} files of a directory are watched; name smaller ones with --watch-path"
            );
        }
        self.was_complete = is_complete;
        let named = sources.iter().flat_map(|sources| &sources.files);
        files.extend(named.chain(&self.definitions).chain([&self.settings_file]).cloned());
        files
    }
}
