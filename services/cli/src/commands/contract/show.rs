//! `qmesh contract show`: prints contracts in one of several languages.

use std::{
    fs,
    path::{Component, Path, PathBuf},
    process::ExitCode,
};

use anyhow::Context as _;
use clap::ValueEnum;
use qmesh::description::Description;
use qmesh_schema::{Contract, Lock, ProtoFile};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{self, OutputFormat, notice},
};
use serde_json::{Value, json};

use super::{
    listing, lock_file,
    running::{self, ServiceSelection},
};
use crate::{
    connect::Target,
    parse::names::{self, Match},
};

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The services to show, for example shop.Cart (default: all).
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    /// The output language (default: a human-readable listing).
    #[arg(long = "as", value_enum, value_name = "LANGUAGE", ignore_case = true)]
    language: Option<Language>,
    /// Read the contracts from this lock file instead of the mesh.
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    /// Read Protobuf field numbers for running services from this file (default: contracts.lock, if it
    /// exists).
    #[arg(long, value_name = "FILE", conflicts_with = "from")]
    lock: Option<PathBuf>,
    /// With `--as proto`: write the files and their imports to this directory.
    #[arg(long, value_name = "DIR")]
    out_dir: Option<PathBuf>,
    #[command(flatten)]
    target: Target,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Language {
    /// A .proto file, for gRPC and Connect.
    #[value(alias = "protobuf")]
    Proto,
    /// OpenAPI 3.1, for HTTP with JSON.
    Openapi,
    /// A GraphQL schema.
    Graphql,
    /// TypeScript, for the browser client and for Node.js.
    #[value(alias = "typescript")]
    Ts,
    /// A Python module with typed clients.
    #[value(alias = "py")]
    Python,
    /// JSON Schema 2020-12 for all types, arguments and responses.
    JsonSchema,
}

pub(super) async fn run(args: Args, output: OutputFormat) -> anyhow::Result<ExitCode> {
    if args.out_dir.is_some() && args.language != Some(Language::Proto) {
        return Err(Problem::usage("--out-dir requires --as proto")
            .hint("other languages produce a single file: redirect the output")
            .into());
    }
    let contracts = Box::pin(contracts(&args, output)).await?;
    let contracts: Vec<_> = contracts.iter().collect();
    let Some(language) = args.language else {
        if output == OutputFormat::Json {
            output::json(&contracts.iter().map(|contract| contract.description()).collect::<Vec<_>>())?;
        } else {
            output::line(
                contracts.iter().map(|contract| listing::render(contract)).collect::<Vec<_>>().join("\n\n"),
            )?;
        }
        return Ok(ExitCode::SUCCESS);
    };
    for contract in &contracts {
        contract
            .rust_only()
            .iter()
            .for_each(|method| notice(&format!("{}/{}", contract.name(), contract.explain(method)), output));
    }
    match (language, &args.out_dir) {
        (Language::Proto, Some(directory)) => write_protos(&contracts, directory, output)?,
        (Language::Proto, None) => print_text(&qmesh_schema::proto(single_contract(&contracts)?), output)?,
        (Language::Openapi, _) => print_json(&qmesh_schema::openapi(&contracts), output)?,
        (Language::Graphql, _) => print_text(&qmesh_schema::graphql(&contracts), output)?,
        (Language::Ts, _) => print_text(&qmesh_schema::typescript(&contracts), output)?,
        (Language::Python, _) => print_text(&qmesh_schema::python(&contracts), output)?,
        (Language::JsonSchema, _) => {
            print_json(&qmesh_schema::json_schema(single_contract(&contracts)?), output)?
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn contracts(args: &Args, output: OutputFormat) -> anyhow::Result<Vec<Contract>> {
    let lock = match args.from.as_ref().or(args.lock.as_ref()) {
        Some(path) => lock_file::read(path)?,
        None => lock_file::read_if_present(Path::new(lock_file::DEFAULT_NAME))?.unwrap_or_default(),
    };
    let mut descriptions = match &args.from {
        Some(path) => descriptions_in_lock(&lock, path, &args.services)?,
        None => {
            running::fetch(&args.target, ServiceSelection::Named(&args.services), output).await?.descriptions
        }
    };
    descriptions.retain(|it| !args.services.is_empty() || it.mark("internal").is_none());
    if descriptions.is_empty() {
        let problem = Problem::new(Exit::Failed, "there is no contract to show");
        return Err(problem.hint("start a service: `qmesh serve echo.Echo`").into());
    }
    let resolve = |description: Description| {
        let name = description.service.clone();
        Contract::new(description, &lock).with_context(|| format!("cannot show {name}"))
    };
    descriptions.into_iter().map(resolve).collect()
}

/// Returns the named descriptions from a lock file, or all of them if none is named.
fn descriptions_in_lock(
    lock: &Lock,
    path: &Path,
    typed_names: &[String],
) -> Result<Vec<Description>, Problem> {
    let known = || lock.descriptions().map(|description| description.service.as_str());
    let mut wanted = Vec::new();
    for typed in typed_names {
        match names::find(typed, known()) {
            Match::Same(name) => wanted.push(name),
            other => {
                let what =
                    format!("{} has no contract {typed}{}", path.display(), names::did_you_mean(other));
                return Err(Problem::usage(what).hint(format!("it has {}", names::join(known()))));
            }
        }
    }
    let is_wanted =
        |description: &&Description| wanted.is_empty() || wanted.contains(&description.service.as_str());
    Ok(lock.descriptions().filter(is_wanted).cloned().collect())
}

fn single_contract<'a>(contracts: &[&'a Contract]) -> Result<&'a Contract, Problem> {
    let [contract] = contracts else {
        let all = names::join(contracts.iter().map(|contract| contract.name()));
        return Err(Problem::usage("this language needs a separate file for each contract")
            .hint(format!("name one of {all}"))
            .add_hint("or write all .proto files: --as proto --out-dir DIR"));
    };
    Ok(contract)
}

fn write_protos(contracts: &[&Contract], directory: &Path, output: OutputFormat) -> anyhow::Result<()> {
    let mut files = qmesh_schema::proto_files_of(contracts);
    files.sort_by(|one, other| one.name.cmp(&other.name));
    // The file names come from other nodes, so check that they stay inside the directory.
    for ProtoFile { name, .. } in &files {
        let stays_inside = Path::new(name).components().all(|part| matches!(part, Component::Normal(_)));
        anyhow::ensure!(
            stays_inside && name.ends_with(".proto"),
            "cannot write {name:?}: a contract's file must be a .proto file inside the output directory"
        );
    }
    if let Some([file, _]) = files.array_windows().find(|[one, other]| one.name == other.name) {
        anyhow::bail!(
            "two contracts have different files named {}: write each into a directory of its own",
            file.name
        );
    }
    let mut paths = Vec::new();
    for ProtoFile { name, text } in files {
        let path = directory.join(name);
        let written =
            fs::create_dir_all(path.parent().unwrap_or(directory)).and_then(|()| fs::write(&path, text));
        written.with_context(|| format!("cannot write {}", path.display()))?;
        paths.push(path.display().to_string());
    }
    Ok(if output == OutputFormat::Json { output::json(&paths) } else { output::line(paths.join("\n")) }?)
}

fn print_text(text: &str, output: OutputFormat) -> std::io::Result<()> {
    if output == OutputFormat::Json {
        output::json(&json!({ "text": text }))
    } else {
        output::line(text.trim_end())
    }
}

fn print_json(document: &Value, output: OutputFormat) -> std::io::Result<()> {
    if output == OutputFormat::Json { output::json(document) } else { output::line(format!("{document:#}")) }
}
