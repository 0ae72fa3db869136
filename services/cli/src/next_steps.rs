//! Suggested commands, ready to paste into another terminal.

use crate::{
    connect::identity::{DataDir, data_dir_flag, export_data_dir},
    output::{Shade, coloured},
    text,
};

/// A suggested command without the program name, and a description of what the command shows.
pub(crate) struct NextStep {
    pub(crate) command: &'static str,
    pub(crate) shows: &'static str,
}

/// Formats commands for this data directory, one per line, within `available` columns if possible. To make
/// them fit, a long `--data-dir` becomes an environment variable, and the comments are dropped.
pub(crate) fn format(data_dir: &DataDir, available: usize, steps: &[NextStep], colours: bool) -> String {
    let (flag, program) = (data_dir_flag(data_dir), text::program());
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_stays_on_one_line_with_any_data_directory() {
        let steps = [
            NextStep { command: "top", shows: "the mesh at work" },
            NextStep { command: "call echo.Echo/Say", shows: "a call" },
        ];
        let render = |path: &str, available| format(&DataDir { path: path.into() }, available, &steps, false);
        let program = text::program();
        let available = program.len() + 50;
        assert_eq!(
            render("./.qmesh", available),
            format!(
                "  {program} top                 # the mesh at work\n  {program} call echo.Echo/Say  # a call"
            )
        );
        assert_eq!(
            render("/srv/of a test", available),
            format!(
                "  export QMESH_DATA_DIR='/srv/of a test'\n  \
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
