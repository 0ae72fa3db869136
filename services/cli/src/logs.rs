//! Writes the log of the command line to standard error.

use qmesh::__cli::{
    logs,
    settings::{Origin, Settings},
};
use qmesh_demo::AboveBars;
use tracing_subscriber::fmt::writer::BoxMakeWriter;

use crate::{
    args::{Args, Command},
    buffered_log::BufferedLog,
    process::Log,
};

/// Installs the logger. The filter comes from `RUST_LOG` or the settings of `qmesh serve`. The default is
/// warnings, or `info` for commands that run a node. With `-o json` the log is JSON, unless
/// `log_format` is set.
pub(crate) fn install(args: &Args, settings: Option<&Settings>) -> Log {
    let command = &args.command;
    let chosen_format = command.log_format().filter(|_| settings.is_some_and(names_log_format));
    let format = chosen_format.unwrap_or_else(|| args.output.into());
    let buffer = BufferedLog::of(command.runs_a_node());
    let bars = command.bars();
    let default = if command.runs_a_node() {
        logs::of_a_node()
    } else if bars.is_some() || matches!(command, Command::DemoWorker(_)) {
        qmesh_demo::LOG_FILTER.to_owned()
    } else {
        "warn,mdns_sd=off".to_owned()
    };
    let filter = command.log_filter().map(str::to_owned).or_else(logs::filter_from_env);
    let writer = bars.map_or_else(
        || {
            let buffer = buffer.clone();
            BoxMakeWriter::new(move || buffer.clone())
        },
        |bars| BoxMakeWriter::new(move || AboveBars(bars.clone())),
    );
    let filter = logs::install(&filter.unwrap_or(default), format, command.logs_peers(), writer);
    qmesh_terminal::exit::report_panics(format);
    Log { filter, buffer }
}

fn names_log_format(settings: &Settings) -> bool {
    settings
        .applied
        .iter()
        .any(|applied| applied.setting.key == "log_format" && applied.origin != Origin::Default)
}
