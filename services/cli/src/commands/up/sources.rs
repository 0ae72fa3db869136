//! Infers from a program's command which files it depends on.

use std::{
    collections::BTreeSet,
    env,
    ffi::OsStr,
    fs,
    io::Read as _,
    path::{Component, Path, PathBuf},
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
/// The tools that run the scripts of `package.json`.
const PACKAGE_MANAGERS: [&str; 4] = ["npm", "pnpm", "yarn", "bun"];

/// Maximum files, and scripts of packages, that a command names. Further ones are not watched.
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
    /// Those of the files whose `#!` line names one of the languages.
    interpreted: BTreeSet<PathBuf>,
    /// The commands from `package.json` that were followed, with their directories.
    package_scripts: BTreeSet<(PathBuf, String)>,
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
        self.add_words(words(&expand(launch)), launch, root, dir);
    }

    fn add_words(&mut self, command: Vec<String>, launch: &Launch, root: &Path, dir: &mut PathBuf) {
        let mut follows_cd = false;
        let mut follows_package_manager = false;
        for word in command {
            let path = resolve(dir, &word);
            // A quoted command, as after `sh -c`.
            if word.contains(' ') && !path.exists() {
                self.add_words(words(&word), launch, root, &mut dir.clone());
                continue;
            }
            self.extensions.extend(extensions_of(&word));
            if follows_package_manager
                && self.package_scripts.len() < NAMED_FILES_MAX
                && let Some(line) = package_script(dir, &word)
                && self.package_scripts.insert((dir.clone(), line.clone()))
            {
                self.files.insert(dir.join("package.json"));
                self.add_line(&Launch { line, variables: launch.variables.clone() }, root, &mut dir.clone());
            }
            follows_package_manager |= PACKAGE_MANAGERS.contains(&word.as_str());
            let python_module = dir.join(format!("{}.py", word.replace('.', "/")));
            if self.extensions.contains("py") && python_module.is_file() {
                self.files.insert(python_module);
            }
            if follows_cd && path.is_dir() {
                dir.clone_from(&path);
            }
            follows_cd = word == "cd" || follows_package_manager && word == "--prefix";
            if is_input(&path) {
                if self.files.len() < NAMED_FILES_MAX && self.files.insert(path.clone()) {
                    self.add_script(&path, launch, root, dir.clone());
                }
            } else if path.is_dir() && !root.starts_with(&path) {
                self.dirs.insert(path);
            }
        }
    }

    /// Adds the language of a script's interpreter, or the commands of a shell script.
    fn add_script(&mut self, path: &Path, launch: &Launch, root: &Path, mut dir: PathBuf) {
        let text = read_start(path);
        let interpreter = text.strip_prefix("#!").and_then(|rest| rest.lines().next()).unwrap_or_default();
        for extension in interpreter.split_whitespace().flat_map(extensions_of) {
            self.extensions.insert(extension);
            self.interpreted.insert(path.to_owned());
        }
        if extension(path) == "sh" || interpreter.split_whitespace().any(|word| word.ends_with("sh")) {
            for line in text.lines().filter(|line| !line.trim_start().starts_with('#')) {
                let launch = Launch { line: line.to_owned(), variables: launch.variables.clone() };
                self.add_line(&launch, root, &mut dir);
            }
        }
    }

    /// Whether a change of this file concerns the command. `all` are the watched files of all `programs`.
    pub(super) fn depends_on(&self, path: &Path, programs: &[Self], all: &[PathBuf]) -> bool {
        let mut packages = programs.iter().flat_map(|other| &other.dirs).filter(|dir| path.starts_with(dir));
        self.names(path)
            || self.may_import(path)
                && (!programs.iter().any(|other| other.names(path))
                    || self.imports(path, all)
                    || packages.any(|package| self.imports(package, all)))
    }

    /// Whether the command names this file, or a directory with this source file.
    fn names(&self, path: &Path) -> bool {
        self.files.contains(path)
            || self.may_import(path) && self.dirs.iter().any(|dir| path.starts_with(dir))
    }

    /// Whether a script that the command names appears to import this file, also through others of `all`.
    /// A command that names no script may import any file.
    fn imports(&self, path: &Path, all: &[PathBuf]) -> bool {
        let mut unread: Vec<&PathBuf> = self.files.iter().filter(|file| self.may_import(file)).collect();
        let mut unreached: Vec<&PathBuf> = all.iter().filter(|file| self.may_import(file)).collect();
        unread.extend(unreached.extract_if(.., |file| self.names(file)).chain(&self.interpreted));
        if unread.is_empty() {
            return self.may_import(path);
        }
        while let Some(script) = unread.pop() {
            let text = read_start(script);
            let words: BTreeSet<&str> = text
                .lines()
                .filter(|line| may_be_import(line))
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

/// A line of one word may continue a list of imports.
fn may_be_import(line: &str) -> bool {
    ["import", "from", "require", "::"].iter().any(|mark| line.contains(mark))
        || !line.trim().contains([' ', '('])
}

/// The extensions of the language to which a tool or a file belongs.
fn extensions_of(word: &str) -> &'static [&'static str] {
    let path = Path::new(word);
    let tool = path.file_stem().and_then(OsStr::to_str).unwrap_or_default();
    let tool = tool.trim_end_matches(|last: char| last.is_ascii_digit());
    let of_file = LANGUAGES.iter().find(|language| language.extensions.contains(&extension(path)));
    let language = of_file.or_else(|| LANGUAGES.iter().find(|language| language.tools.contains(&tool)));
    language.map_or(&[], |language| language.extensions)
}

/// The package manager itself reports an invalid file.
fn package_script(dir: &Path, name: &str) -> Option<String> {
    let package: serde_json::Value = serde_json::from_str(&read_start(&dir.join("package.json"))).ok()?;
    package["scripts"][name].as_str().map(str::to_owned)
}

/// Joins the paths without `..`, so that each file has one name.
fn resolve(dir: &Path, word: &str) -> PathBuf {
    let mut path = PathBuf::new();
    for component in dir.join(word).components() {
        if component == Component::ParentDir {
            path.pop();
        } else {
            path.push(component);
        }
    }
    path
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

    #[test]
    fn a_change_concerns_each_program_that_runs_or_imports_the_file() {
        let root = tempfile::tempdir().unwrap();
        let files = [
            ("jobs.py", ""),
            ("alone.py", ""),
            ("site/__main__.py", "from . import (\n    jobs,\n)"),
            ("tool.cmd", "#!/usr/bin/env python3\nimport jobs"),
            ("package.json", r#"{"scripts": {"start": "npm run py", "py": "python jobs.py || npm start"}}"#),
            ("stock/lib.rs", ""),
            ("cart/main.rs", "use stock::Stock;"),
        ];
        let all = files.map(|(name, text)| {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, text).unwrap();
            path
        });
        let cases = [
            ("sh -c 'python jobs.py'", "jobs.py"),
            ("python site/../alone.py", "alone.py"),
            ("python -m site", "jobs.py site/__main__.py"),
            ("./tool.cmd", "jobs.py tool.cmd"),
            ("npm start", "jobs.py package.json"),
            ("flask run", "jobs.py alone.py site/__main__.py"),
            ("cargo run -p stock", "stock/lib.rs"),
            ("cargo run -p cart", "stock/lib.rs cart/main.rs"),
        ];
        let programs = cases.map(|(line, _)| {
            Sources::of(&Launch { line: line.to_owned(), variables: [].into() }, root.path())
        });
        for (program, (line, expected)) in programs.iter().zip(cases) {
            let mut names = files.map(|(name, _)| name).to_vec();
            names.retain(|name| program.depends_on(&root.path().join(name), &programs, &all));
            assert_eq!(names.join(" "), expected, "{line}");
        }
    }

    proptest::proptest! {
        #[test]
        fn no_command_panics(line in "[aé${}:='\" -]{0,16}") {
            words(&expand(&Launch { line, variables: [].into() }));
        }
    }
}
