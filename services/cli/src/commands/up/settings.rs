//! Passes this command's settings on to its programs, as variables.

use std::{env, path::Path};

use clap::Args as _;
use qmesh::__cli::{
    args::NodeArgs,
    settings::{Applied, Origin, SETTINGS, Setting, Settings},
};
use qmesh_gateway::__cli::GatewayArgs;
use qmesh_terminal::exit::Problem;

use super::registry;
use crate::{keeper::Variables, process_group::SYSTEMD_VARIABLES};

/// The settings that apply only to this command's node.
const OF_ONE_NODE: [&str; 11] = [
    "name",
    "cert",
    "key",
    "authority",
    "listen",
    "advertise",
    "relay",
    "metrics",
    "console",
    "console_token_file",
    "console_deletes",
];
/// The settings that select the mesh, so that this command's node needs them too.
const OF_THE_MESH: [&str; 4] = ["data_dir", "seed", "dns", "mdns"];
/// The variable that names the settings file.
const CONFIG_VARIABLE: &str = "QMESH_CONFIG";

/// The variables that carry this command's flags, and hide the settings of its own node.
pub(super) fn for_programs(settings: &Settings, args: &NodeArgs) -> anyhow::Result<Variables> {
    let mut variables: Variables = variables_of_one_node().map(|name| (name, None)).collect();
    for Applied { setting, value, origin } in &settings.applied {
        let flag = setting.flag();
        match (setting.key, origin) {
            (_, Origin::Default) => {}
            ("cert" | "key" | "authority", _) => {
                let what = format!("{flag} ({origin}) is for one node, but each program needs a certificate");
                let hint = "remove it, and join with a token from `qmesh ca invite HOST --programs NAMES`";
                return Err(Problem::usage(what).hint(hint).into());
            }
            ("advertise" | "metrics", Origin::File { .. }) => {
                let what = format!("{origin}: all programs read this file, and cannot share `{flag}`");
                return Err(Problem::usage(what).hint(format!("remove it, and use --{flag}")).into());
            }
            ("console" | "console_token_file", _) => {
                variables.insert("QMESH_CONSOLE".to_owned(), Some("false".into()));
            }
            (key, Origin::Flag) | (key @ ("log_peers" | "store_registry"), _)
                if !OF_ONE_NODE.contains(&key) =>
            {
                variables.insert(setting.variable(), value.as_ref().map(Into::into));
            }
            _ => {}
        }
    }
    // A command may change its directory.
    for (name, path) in
        [("QMESH_DATA_DIR", Some(&args.identity.data_dir.path)), (CONFIG_VARIABLE, args.config.as_ref())]
    {
        let path = path.filter(|path| !path.as_os_str().is_empty());
        variables.insert(name.to_owned(), path.map(std::path::absolute).transpose()?.map(Into::into));
    }
    Ok(variables)
}

/// The variables that a file of variables may override.
pub(super) fn defaults() -> Variables {
    // Python buffers the output to a pipe.
    let unbuffered = env::var_os("PYTHONUNBUFFERED").unwrap_or_else(|| "1".into());
    // Commands find `qmesh` even if it is not installed.
    let own_dir = env::current_exe().ok().and_then(|program| program.parent().map(Path::to_owned));
    let search_path = env::var_os("PATH").map(|inherited| {
        let extended = env::join_paths(env::split_paths(&inherited).chain(own_dir));
        extended.unwrap_or(inherited)
    });
    Variables::from([
        ("PYTHONUNBUFFERED".to_owned(), Some(unbuffered)),
        ("PATH".to_owned(), search_path),
        // This command's node reports the same peers.
        ("QMESH_LOG_PEERS".to_owned(), Some("false".into())),
        ("QMESH_STORE_REGISTRY".to_owned(), Some(registry::SERVICE.into())),
    ])
}

/// Refuses the variables that would not have their effect if only the programs got them.
pub(super) fn check_env_file(path: &Path, variables: &[(String, String)]) -> Result<(), Problem> {
    let mut refused =
        variables_of_one_node().chain(variables_of(&OF_THE_MESH)).chain([CONFIG_VARIABLE.to_owned()]);
    let found = refused.find(|refused| variables.iter().any(|(name, _)| name == refused));
    found.map_or(Ok(()), |name| {
        Err(Problem::usage(format!(
            "{} sets {name}, which the programs cannot share on their own",
            path.display()
        ))
        .hint("give it to `qmesh up` as a flag or a variable, or to one program in its command"))
    })
}

fn variables_of(keys: &'static [&'static str]) -> impl Iterator<Item = String> {
    SETTINGS.iter().filter(|setting| keys.contains(&setting.key)).map(Setting::variable)
}

fn variables_of_one_node() -> impl Iterator<Item = String> {
    let gateway = GatewayArgs::augment_args(clap::Command::new("gateway"));
    let of_gateway: Vec<_> =
        gateway.get_arguments().filter_map(|flag| Some(flag.get_env()?.to_str()?.to_owned())).collect();
    variables_of(&OF_ONE_NODE).chain(of_gateway).chain(SYSTEMD_VARIABLES.map(str::to_owned))
}
