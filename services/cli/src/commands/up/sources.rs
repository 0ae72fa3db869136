//! Infers from a program's command which files it depends on.

use std::{
    collections::BTreeSet,
    env,
    ffi::OsStr,
    fs,
    io::Read as _,
    path::{Path, PathBuf},
};

use crate::keeper::Launch;

/// The languages whose programs consist of more files than their commands name.
const LANGUAGES: [Language; 6] = [
    Language {
        tools: &["python", "uv", "poetry", "uvicorn", "gunicorn", "hypercorn", "flask", "fastapi", "celery"],
        extensions: &["py"],
    },
    Language {
        tools: &["node", "npm", "npx", "pnpm", "yarn", "bun", "deno", "tsx", "tsc"],
        extensions: &["js", "mjs", "cjs", "jsx", "ts", "mts", "cts", "tsx"],
    },
    Language { tools: &["cargo"], extensions: &["rs", "proto"] },
    Language { tools: &["go"], extensions: &["go"] },
    Language { tools: &["ruby", "bundle", "rails"], extensions: &["rb"] },
    Language { tools: &["php"], extensions: &["php"] },
];
/// Other files that a program only reads. Any further file in a command may be its log or its database.
const INPUT_EXTENSIONS: [&str; 12] =
    ["sh", "pl", "lua", "jar", "exe", "bat", "cmd", "toml", "yaml", "yml", "conf", "ini"];

/// Maximum files that a command and its shell scripts name. Further ones are not watched.
const NAMED_FILES_MAX: usize = 256;
/// How much of a file is searched for commands or imports.
const SCRIPT_BYTES_MAX: u64 = 64 << 10;

struct Language {
    tools: &'static [&'static str],
    extensions: &'static [&'static str],
}

/// What a command refers to.
#[derive(Default)]
pub(super) struct Sources {
    /// The executables, scripts and configuration files that it names.
    pub(super) files: BTreeSet<PathBuf>,
    /// The subdirectories that it names.
    dirs: BTreeSet<PathBuf>,
    /// The extensions of its languages.
    pub(super) extensions: BTreeSet<&'static str>,
}

impl Sources {
    /// Finds the files that exist now. `root` is the directory in which the command starts.
    pub(super) fn of(launch: &Launch, root: &Path) -> Self {
        let mut sources = Self::default();
        sources.add_line(launch, root, &mut root.to_owned());
        sources
    }

    /// `dir` is the shell's current directory.
    fn add_line(&mut self, launch: &Launch, root: &Path, dir: &mut PathBuf) {
        let mut follows_cd = false;
        for word in words(&expand(launch)) {
            let path = dir.join(&word);
            let tool = path.file_stem().and_then(OsStr::to_str).unwrap_or_default();
            let tool = tool.trim_end_matches(|last: char| last.is_ascii_digit());
            for language in &LANGUAGES {
                if language.tools.contains(&tool) || language.extensions.contains(&extension(&path)) {
                    self.extensions.extend(language.extensions);
                }
            }
            let python_module = dir.join(format!("{}.py", word.replace('.', "/")));
            if self.extensions.contains("py") && python_module.is_file() {
                self.files.insert(python_module);
            }
            if follows_cd && path.is_dir() {
                dir.clone_from(&path);
            }
            follows_cd = word == "cd";
            if is_input(&path) {
                if self.files.len() < NAMED_FILES_MAX && self.files.insert(path.clone()) {
                    let mut dir = dir.clone();
                    for line in shell_lines(&path) {
                        self.add_line(&Launch { line, variables: launch.variables.clone() }, root, &mut dir);
                    }
                }
            } else if path.is_dir() && !root.starts_with(&path) {
                self.dirs.insert(path);
            }
        }
    }

    /// Whether the command names this file, or a directory with this source file.
    pub(super) fn names(&self, path: &Path) -> bool {
        self.files.contains(path)
            || self.may_import(path) && self.dirs.iter().any(|dir| path.starts_with(dir))
    }

    /// Whether a script that the command names appears to import this file, also through others of `all`.
    pub(super) fn imports(&self, path: &Path, all: &[PathBuf]) -> bool {
        let mut unread: Vec<&PathBuf> = self.files.iter().filter(|file| self.may_import(file)).collect();
        let mut unreached: Vec<&PathBuf> = all.iter().filter(|file| self.may_import(file)).collect();
        while let Some(script) = unread.pop() {
            let text = read_start(script);
            let words: BTreeSet<&str> = text
                .lines()
                .filter(|line| ["import", "from", "require"].iter().any(|keyword| line.contains(keyword)))
                .flat_map(|line| {
                    line.split(|character: char| !character.is_alphanumeric() && !"_-".contains(character))
                })
                .collect();
            if words.contains(module_name(path)) {
                return true;
            }
            unread.extend(unreached.extract_if(.., |file| words.contains(module_name(file))));
        }
        false
    }

    /// Whether the file is in one of the command's languages.
    pub(super) fn may_import(&self, path: &Path) -> bool {
        self.extensions.contains(extension(path))
    }
}

/// The name by which other files import this one.
fn module_name(path: &Path) -> &str {
    let name = match path.file_stem() {
        Some(stem) if stem == "__init__" || stem == "index" => path.parent().and_then(Path::file_name),
        stem => stem,
    };
    name.and_then(OsStr::to_str).unwrap_or_default()
}

/// The lines of a shell script without its comments, or none for another file.
fn shell_lines(path: &Path) -> Vec<String> {
    let text = read_start(path);
    let names_shell = text.starts_with("#!")
        && text.lines().take(1).flat_map(str::split_whitespace).any(|word| word.ends_with("sh"));
    if extension(path) != "sh" && !names_shell {
        return Vec::new();
    }
    text.lines().filter(|line| !line.trim_start().starts_with('#')).map(str::to_owned).collect()
}

/// Returns no text for an unreadable file, which the program reports itself.
fn read_start(path: &Path) -> String {
    let mut bytes = Vec::new();
    let read = fs::File::open(path).and_then(|file| file.take(SCRIPT_BYTES_MAX).read_to_end(&mut bytes));
    read.map(|_length| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default()
}

fn extension(path: &Path) -> &str {
    path.extension().and_then(OsStr::to_str).unwrap_or_default()
}

fn is_input(path: &Path) -> bool {
    let Some(file) = fs::metadata(path).ok().filter(fs::Metadata::is_file) else { return false };
    let mut known = LANGUAGES.iter().flat_map(|language| language.extensions).chain(&INPUT_EXTENSIONS);
    known.any(|known| *known == extension(path)) || is_executable(&file)
}

#[cfg(unix)]
fn is_executable(file: &fs::Metadata) -> bool {
    std::os::unix::fs::MetadataExt::mode(file) & 0o111 != 0
}

#[cfg(not(unix))]
const fn is_executable(_file: &fs::Metadata) -> bool {
    false
}

/// Replaces `$NAME`, `${NAME}` and `${NAME:-DEFAULT}` in the command.
fn expand(launch: &Launch) -> String {
    let mut pieces = launch.line.split('$');
    let mut expanded = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let length = piece.bytes().take_while(|byte| byte.is_ascii_alphanumeric() || *byte == b'_').count();
        let braced = piece.strip_prefix('{').and_then(|inner| inner.split_once('}'));
        let (reference, rest) = braced.unwrap_or_else(|| piece.split_at(length));
        let (name, default) = reference.split_once(":-").unwrap_or((reference, ""));
        let value = launch.variables.get(name).cloned().unwrap_or_else(|| env::var_os(name));
        let value = value.as_deref().and_then(OsStr::to_str).filter(|value| !value.is_empty());
        expanded.extend([value.unwrap_or(default), rest]);
    }
    expanded
}

/// Splits a command wherever a path may start or end, except within quotes.
fn words(line: &str) -> Vec<String> {
    let mut quote = None;
    let is_separator = |character: char| {
        match quote {
            None if matches!(character, '"' | '\'') => quote = Some(character),
            Some(opening) if opening == character => quote = None,
            _ => {}
        }
        quote.is_none() && " \t;&|()<>=:".contains(character)
    };
    line.split(is_separator)
        .map(|word| word.replace(['"', '\''], ""))
        .filter(|word| !word.is_empty())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_names_its_inputs_and_its_language() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("my web")).unwrap();
        for file in ["app.py", "out.log", "rules.toml", "my web/main.js", "my web/run.sh"] {
            fs::write(root.path().join(file), "from stock import Stock").unwrap();
        }
        for (line, file, imported) in [
            ("python3.13 ./app.py >>out.log", "app.py", Some("lib.py")),
            ("uvicorn app:api --port $PORT", "app.py", Some("lib.py")),
            ("cd 'my web' && node main.js", "my web/main.js", Some("lib.ts")),
            ("\"${UNSET_DIR:-my web}\"/$SCRIPT", "my web/run.sh", None),
            ("qmesh serve app --authorize=rules.toml", "rules.toml", None),
        ] {
            let variables = [("SCRIPT".to_owned(), Some("run.sh".into()))].into();
            let sources = Sources::of(&Launch { line: line.to_owned(), variables }, root.path());
            assert_eq!(sources.files, [root.path().join(file)].into(), "{line}");
            assert_eq!(sources.imports(Path::new("stock.py"), &[]), imported.is_some(), "{line}");
            let found = ["lib.py", "lib.ts"].into_iter().find(|file| sources.may_import(Path::new(file)));
            assert_eq!(found, imported, "{line}");
        }
    }

    #[test]
    fn shell_scripts_and_indirect_imports_are_followed() {
        let root = tempfile::tempdir().unwrap();
        let files = [
            ("start.sh", "# python other.py\necho start.sh\nexec python web.py"),
            ("web.py", "import views"),
            ("views.py", "import web, jobs"),
            ("jobs.py", ""),
            ("other.py", "import jobs"),
        ];
        let all = files.map(|(name, text)| {
            fs::write(root.path().join(name), text).unwrap();
            root.path().join(name)
        });
        let [_, web, _, jobs, other] = &all;
        let sources =
            Sources::of(&Launch { line: "sh start.sh".to_owned(), variables: [].into() }, root.path());
        assert!(sources.names(web) && sources.imports(jobs, &all));
        assert!(!sources.names(other) && !sources.imports(other, &all));
    }

    proptest::proptest! {
        #[test]
        fn no_command_panics(line in "[aé${}:='\" -]{0,16}") {
            words(&expand(&Launch { line, variables: [].into() }));
        }
    }
}
