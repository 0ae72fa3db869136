//! Suggested commands, ready to paste into another terminal.

use std::path::Path;

use qmesh::__cli::identity::{DATA_DIR, DataDir};

use crate::{
    output::{Shade, coloured},
    text,
};

/// A suggested command without the program name, and a description of what the command shows.
#[derive(Debug)]
pub struct NextStep {
    pub command: &'static str,
    pub shows: &'static str,
}

/// Formats commands of `program` for this data directory, one per line, within `available` columns if possible. To make
/// them fit, a long `--data-dir` becomes an environment variable, and the comments are dropped.
pub fn format(
    program: &str,
    data_dir: &DataDir,
    available: usize,
    steps: &[NextStep],
    colours: bool,
) -> String {
    let flag = data_dir_flag(data_dir);
    let (mut lines, mut flag) = (Vec::new(), flag.as_str());
    let longest = |flag: &str| {
        let commands = steps.iter().map(|step| step.command.chars().count()).max().unwrap_or_default();
        "  ".len() + program.chars().count() + 1 + commands + flag.chars().count()
    };
    let comment_width = steps.iter().map(|step| "  # ".len() + step.shows.len()).max().unwrap_or_default();
    if !flag.is_empty() && longest(flag) + comment_width > available {
        lines.push(format!("  {}", coloured(&export_data_dir(data_dir), Shade::Name, colours)));
        flag = "";
    }
    let longest = longest(flag);
    for NextStep { command, shows } in steps {
        let command = format!("{program} {command}{flag}");
        let mut line = format!("  {}", coloured(&command, Shade::Name, colours));
        if longest + comment_width <= available {
            let gap = longest - "  ".len() - command.chars().count();
            line.push_str(&format!(
                "{:gap$}  {}",
                "",
                coloured(&format!("# {shows}"), Shade::Faint, colours)
            ));
        }
        lines.push(line);
    }
    lines.join("\n")
}

/// Returns ` --data-dir DIR` for a suggested command, unless the directory is the default.
pub fn data_dir_flag(data_dir: &DataDir) -> String {
    if data_dir.path == Path::new(DATA_DIR) {
        return String::new();
    }
    format!(" --data-dir {}", text::path(&data_dir.path))
}

/// Returns a shell line that makes later commands use this directory. On Windows, it is for PowerShell.
fn export_data_dir(data_dir: &DataDir) -> String {
    if cfg!(windows) {
        return format!(
            "$env:QMESH_DATA_DIR = '{}'",
            data_dir.path.display().to_string().replace('\'', "''")
        );
    }
    format!("export QMESH_DATA_DIR={}", text::path(&data_dir.path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_stays_on_one_line_with_any_data_directory() {
        let steps = [
            NextStep { command: "top", shows: "the mesh at work" },
            NextStep { command: "call echo.Echo/Say", shows: "a call" },
        ];
        let program = "qmesh";
        let render =
            |path: &str, available| format(program, &DataDir { path: path.into() }, available, &steps, false);
        let available = program.len() + 50;
        assert_eq!(
            render("./.qmesh", available),
            format!(
                "  {program} top                 # the mesh at work\n  {program} call echo.Echo/Say  # a call"
            )
        );
        let assignment = if cfg!(windows) { "$env:QMESH_DATA_DIR = " } else { "export QMESH_DATA_DIR=" };
        assert_eq!(
            render("/srv/of a test", available),
            format!(
                "  {assignment}'/srv/of a test'\n  \
                 {program} top                 # the mesh at work\n  {program} call echo.Echo/Say  # a call"
            )
        );
        assert_eq!(render("./.qmesh", 10), format!("  {program} top\n  {program} call echo.Echo/Say"));
        assert!(
            render("/d", 500).contains("top --data-dir /d                 # the"),
            "{}",
            render("/d", 500)
        );
    }
}
