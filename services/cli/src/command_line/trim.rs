//! Strips pasted whitespace and commas from the words of a command line, except from the user's data.

use std::ffi::OsString;

use clap::{Arg, ArgAction, Command};

use crate::parse::paths;

/// The value names of the arguments that are taken as typed. JSON is not among them, because trimming cannot
/// change its value.
const DATA: &[&str] = &[
    "COMMAND",
    "INDEX_VALUE",
    "KEY",
    "MESSAGE_ID",
    "NAME=VALUE",
    "OPERATION",
    "PREFIX",
    "RUN_ID",
    "SIGNAL_NAME",
    "SUBJECT",
    "TABLE=CURSOR",
    "TEXT",
    "VIEW",
    "WORK_ID",
];

/// What the next word of a command line can be.
struct Cursor<'a> {
    /// Has the global flags.
    root: &'a Command,
    command: &'a Command,
    /// The index of the command's next positional argument.
    position: usize,
    /// The flag that still lacks its value.
    flag: Option<&'a Arg>,
}

/// Trims the words between the program's name and `--`.
pub(super) fn words(root: &Command, mut words: Vec<OsString>) -> Vec<OsString> {
    let mut cursor = Cursor { root, command: root, position: 0, flag: None };
    for word in words.iter_mut().skip(1) {
        *word = cursor.trim(word);
        if word == "--" {
            break;
        }
    }
    words
}

// === impl Cursor ===

impl<'a> Cursor<'a> {
    fn trim(&mut self, word: &OsString) -> OsString {
        let trimmed = paths::trimmed(word.clone());
        let (typed, text) = (word.to_string_lossy(), trimmed.to_string_lossy());
        let positional = self.command.get_positionals().nth(self.position).filter(|arg| !arg.is_last_set());
        let expected = self.flag.take().or(positional);
        let expects_data = expected.is_some_and(is_data);
        let looks_like_flag = text.len() > 1 && text.starts_with('-') && text.parse::<f64>().is_err();
        // Trimming must not turn data into a flag.
        if looks_like_flag && (typed.starts_with('-') || !expects_data) {
            match word.to_str().and_then(|it| it.split_once('=')).zip(text.split_once('=')) {
                Some(((_, value), (name, _))) if self.flag_with_value(name).is_some_and(is_data) => {
                    return format!("{name}={value}").into();
                }
                _ => self.flag = self.flag_with_value(&text).filter(|flag| !flag.is_require_equals_set()),
            }
            return trimmed;
        }
        match expected {
            Some(arg) if arg.is_positional() && !matches!(arg.get_action(), ArgAction::Append) => {
                self.position += 1
            }
            Some(_) => {}
            None => self.enter(&text.to_ascii_lowercase()),
        }
        if expects_data { word.clone() } else { trimmed }
    }

    fn flag_with_value(&self, name: &str) -> Option<&'a Arg> {
        let has_name = |arg: &&Arg| match name.strip_prefix("--") {
            Some(long) => {
                arg.get_long() == Some(long) || arg.get_all_aliases().is_some_and(|all| all.contains(&long))
            }
            None => arg.get_short().is_some_and(|short| name == format!("-{short}")),
        };
        let flag = self.command.get_arguments().chain(self.root.get_arguments()).find(has_name);
        flag.filter(|flag| flag.get_action().takes_values())
    }

    /// Moves to the subcommand with this name or prefix. The parser refuses an ambiguous prefix later.
    fn enter(&mut self, name: &str) {
        let has_prefix =
            |it: &&Command| it.get_all_aliases().chain([it.get_name()]).any(|it| it.starts_with(name));
        let by_prefix = self.command.get_subcommands().find(has_prefix);
        if let Some(subcommand) = self.command.find_subcommand(name).or(by_prefix) {
            (self.command, self.position) = (subcommand, 0);
        }
    }
}

fn is_data(arg: &Arg) -> bool {
    arg.get_value_names().is_some_and(|names| names.iter().any(|name| DATA.contains(&name.as_str())))
}
