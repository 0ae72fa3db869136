//! Decides which copies of which programs run, and with which environment.

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    path::{Path, PathBuf},
};

use qmesh::{
    Identity,
    files::read_text,
    identity::{IdentityError, Role},
};
use qmesh_terminal::exit::Problem;

use super::settings;
use crate::{
    keeper::{Launch, Variables},
    parse::{
        env_file,
        names::{self, Name},
        paths,
        procfile::{self, COPIES_MAX, Copies, Program},
    },
};

/// The `PORT` of the first program, as in foreman.
const FIRST_PORT: u16 = 5000;
/// Maximum size of a `Procfile` or a file of variables.
const PROCFILE_BYTES_MAX: usize = 1 << 20;
/// The file of variables that is read if it exists.
const ENV_FILE: &str = ".env";
/// In `--copies`, stands for each program that is not named.
const ALL: &str = "all";

/// The flags that select programs.
#[derive(Debug, clap::Args)]
pub(super) struct ProgramArgs {
    /// The programs to run (default: the programs that this host's token names, or else all).
    #[arg(value_name = "PROGRAM", value_delimiter = ',', value_parser = procfile::parse_name)]
    programs: Vec<String>,
    /// The list of programs. Their commands run in the current directory.
    #[arg(short = 'f', long, value_name = "FILE", default_value = "Procfile", value_parser = paths::parser())]
    procfile: PathBuf,
    /// A file with variables for the programs (default: .env, if it exists). May be repeated.
    #[arg(short, long, value_name = "FILE", value_delimiter = ',', value_parser = paths::parser())]
    env: Vec<PathBuf>,
    /// How many copies to run, for example web=3 or all=2,jobs=0 (default: as in this host's token, or else 1).
    #[arg(short = 'm', long, visible_alias = "formation", value_name = "PROGRAM=COUNT")]
    #[arg(value_delimiter = ',', value_parser = procfile::parse_copies)]
    copies: Vec<Copies>,
    /// The variable PORT of the first program. Each further program adds 100, and each copy 1 (default: PORT, or
    /// else 5000).
    #[arg(short, long, value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
}

/// The content of the `Procfile` and the files of variables.
pub(super) struct Files {
    pub(super) programs: Vec<Program>,
    variables: BTreeMap<String, String>,
}

/// What stays the same while the files change.
pub(super) struct Application {
    pub(super) args: ProgramArgs,
    pub(super) identity: Identity,
    /// The name of this command's node.
    pub(super) node_name: String,
    /// The settings that the programs get from this command.
    pub(super) variables: Variables,
}

/// One copy of a program.
#[derive(Clone)]
pub(super) struct ProgramCopy {
    pub(super) program: String,
    /// `web`, `web.2`, and so on.
    pub(super) name: String,
    pub(super) launch: Launch,
}

// === impl ProgramArgs ===

impl ProgramArgs {
    pub(super) fn read(&self) -> Result<Files, Problem> {
        let programs = parse_file(&self.procfile, procfile::parse).map_err(|problem| {
            problem.hint("a Procfile has a line NAME: COMMAND for each program; -f FILE names another file")
        })?;
        let mut variables = BTreeMap::new();
        // `.env` is also a common name for the directory of a Python environment.
        for path in self.env_files().iter().filter(|path| !self.env.is_empty() || path.is_file()) {
            let parsed = parse_file(path, env_file::parse)?;
            settings::check_env_file(path, &parsed)?;
            variables.extend(parsed);
        }
        let files = Files { programs, variables };
        let counted = self.copies.iter().map(|copies| &copies.program).filter(|program| *program != ALL);
        self.programs.iter().chain(counted).try_for_each(|program| files.check_listed(program))?;
        Ok(files)
    }

    /// The files that [`read`](Self::read) reads.
    pub(super) fn paths(&self) -> Vec<PathBuf> {
        self.env_files().into_iter().chain([self.procfile.clone()]).collect()
    }

    fn env_files(&self) -> Vec<PathBuf> {
        if self.env.is_empty() { vec![ENV_FILE.into()] } else { self.env.clone() }
    }

    fn count_of(&self, program: &str) -> Option<u16> {
        self.copies.iter().rfind(|copies| copies.program == program).map(|copies| copies.count)
    }
}

fn parse_file<T>(path: &Path, parse: fn(&str) -> Result<T, String>) -> Result<T, Problem> {
    let text = read_text(path, PROCFILE_BYTES_MAX)
        .map_err(|error| Problem::usage(format!("cannot read {}: {error}", path.display())))?;
    parse(&text).map_err(|why| Problem::usage(format!("{}, {why}", path.display())))
}

// === impl Files ===

impl Files {
    pub(super) fn check_listed(&self, program: &str) -> Result<(), Problem> {
        let known: BTreeSet<_> = self.programs.iter().map(|program| program.name.clone()).collect();
        if known.contains(program) {
            return Ok(());
        }
        let hint = format!("it lists: {}", names::join(known.iter().map(String::as_str)));
        Err(Problem::usage(format!("the Procfile has no program `{program}`")).hint(hint))
    }

    fn first_port(&self) -> Result<u16, Problem> {
        let given = self.variables.get("PORT").cloned().or_else(|| env::var("PORT").ok());
        let Some(given) = given.filter(|given| !given.trim().is_empty()) else { return Ok(FIRST_PORT) };
        let port = given.trim().parse().ok().filter(|port| *port > 0);
        port.ok_or_else(|| Problem::usage(format!("PORT is `{given}`: write a number from 1 to 65535")))
    }
}

// === impl Application ===

impl Application {
    /// The copies to run, in the order of the `Procfile`.
    pub(super) fn copies(&self, files: &Files) -> Result<Vec<ProgramCopy>, Problem> {
        if self.args.programs.is_empty() {
            for invited in self.identity.programs().iter().filter_map(|copy| copy.split('.').next()) {
                files.check_listed(invited).map_err(|problem| {
                    problem.hint("this host's token names it; add it, or name the programs to run")
                })?;
            }
        }
        let first_port = self.args.port.map_or_else(|| files.first_port(), Ok)?;
        let ports = (usize::from(first_port)..).step_by(COPIES_MAX.into());
        let mut copies = Vec::new();
        for (program, port) in files.programs.iter().zip(ports) {
            for (number, port) in (1..=self.count(&program.name)?).zip(port..) {
                copies.push(self.copy(files, program, number, port)?);
            }
        }
        if copies.is_empty() {
            return Err(Problem::usage("there is no program to run").hint("check the Procfile and --copies"));
        }
        Ok(copies)
    }

    /// Fails unless this host has, or can issue, a certificate for each copy.
    pub(super) fn check_certificates(&self, copies: &[ProgramCopy]) -> Result<(), Problem> {
        if self.identity.joined_as(Role::Node).is_empty() {
            return Ok(());
        }
        let lacks_certificate = |copy: &&ProgramCopy| {
            let credentials = self.identity.credentials(&self.node_of(&copy.name));
            matches!(credentials, Err(IdentityError::NoCertificate { .. }))
        };
        let Some(copy) = copies.iter().find(lacks_certificate) else { return Ok(()) };
        let host = self.identity.owner().map_or("HOST", |(host, _)| host);
        let programs = copies.chunk_by(|one, next| one.program == next.program);
        let programs: Vec<_> = programs.map(|same| format!("{}={}", same[0].program, same.len())).collect();
        Err(Problem::usage(format!("this host has no certificate for {}", copy.name)).hint(format!(
            "run `qmesh ca invite {host} --programs {}` where the authority is, and `qmesh join TOKEN` here",
            programs.join(",")
        )))
    }

    fn count(&self, program: &str) -> Result<u16, Problem> {
        let has_selection = !self.args.programs.is_empty();
        let is_selected = self.args.programs.iter().any(|selected| selected == program);
        let token = self.identity.programs();
        let invited =
            (1..=COPIES_MAX).take_while(|copy| token.contains(&procfile::copy_name(program, *copy))).last();
        let runs = if has_selection { is_selected } else { token.is_empty() || invited.is_some() };
        match self.args.count_of(program) {
            Some(1..) if has_selection && !is_selected => Err(Problem::usage(format!(
                "--copies names {program}, which is not among the programs to run"
            ))
            .hint("name it too, or remove it from --copies")),
            Some(count) => Ok(count),
            None if runs => Ok(self.args.count_of(ALL).or(invited).unwrap_or(1)),
            None => Ok(0),
        }
    }

    fn copy(
        &self,
        files: &Files,
        program: &Program,
        number: u16,
        port: usize,
    ) -> Result<ProgramCopy, Problem> {
        let name = procfile::copy_name(&program.name, number);
        let node = self.node_of(&name);
        if node == self.node_name {
            return Err(Problem::usage(format!("the program {name} has the name of this command's node"))
                .hint("rename the program, or use --name"));
        }
        if !Name::parse(&node).is_ok_and(|valid| valid.as_str() == node) {
            return Err(
                Problem::usage(format!("{node} is too long for a node's name")).hint("rename the program")
            );
        }
        if port > usize::from(u16::MAX) {
            return Err(
                Problem::usage(format!("{name} would get the port {port}")).hint("use a lower --port")
            );
        }
        let mut variables = settings::defaults();
        variables.extend(files.variables.iter().map(|(name, value)| (name.clone(), Some(value.into()))));
        variables.extend(self.variables.clone());
        let own = [
            ("PORT", port.to_string()),
            ("PS", format!("{}.{number}", program.name)),
            ("QMESH_COPY", number.to_string()),
            ("QMESH_NAME", node),
        ];
        variables.extend(own.map(|(name, value)| (name.to_owned(), Some(value.into()))));
        if number > 1 {
            // Otherwise the quickest copy would get the state, and be missing from a start with fewer copies.
            variables.insert("QMESH_STATE_FILES".to_owned(), Some("false".into()));
        }
        let launch = Launch { line: program.line.clone(), variables };
        Ok(ProgramCopy { program: program.name.clone(), name, launch })
    }

    fn node_of(&self, copy: &str) -> String {
        self.identity.owner().map_or_else(|| copy.to_owned(), |(host, _)| format!("{copy}.{host}"))
    }
}
