//! Parses a `Procfile`, and the numbers of copies of its programs.

use qmesh::files;

/// Maximum copies of one program, which is the distance between the ports of two programs.
pub(crate) const COPIES_MAX: u16 = 100;

/// A line of a `Procfile`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Program {
    pub(crate) name: String,
    pub(crate) line: String,
}

/// `PROGRAM=COUNT`, or `PROGRAM` for one copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Copies {
    pub(crate) program: String,
    pub(crate) count: u16,
}

/// Parses lines of the form `NAME: COMMAND`.
pub(crate) fn parse(text: &str) -> Result<Vec<Program>, String> {
    let mut programs = Vec::<Program>::new();
    for (number, line) in (1_usize..).zip(files::lines(text).map(str::trim)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let parts =
            line.split_once(':').filter(|(_, command)| !command.is_empty() && !command.contains('\0'));
        let (name, command) =
            parts.ok_or_else(|| format!("line {number}: write NAME: COMMAND, as in `web: python app.py`"))?;
        let name = parse_name(name).map_err(|why| format!("line {number}: {why}"))?;
        if programs.iter().any(|program| program.name == name) {
            return Err(format!(
                "line {number}: `{name}` is listed twice; for two copies, use --copies {name}=2"
            ));
        }
        programs.push(Program { name, line: command.trim().to_owned() });
    }
    Ok(programs)
}

/// Parses a program's name, which becomes the part of a node's name before the first dot.
pub(crate) fn parse_name(text: &str) -> Result<String, String> {
    let name = text.trim().to_ascii_lowercase();
    let is_valid = name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'));
    is_valid.then_some(name).ok_or_else(|| {
        "a program's name has letters, digits, `-` and `_`, and starts with a letter or digit".to_owned()
    })
}

pub(crate) fn parse_copies(text: &str) -> Result<Copies, String> {
    let (program, count) = text.split_once('=').unwrap_or((text, "1"));
    let count = count.trim().parse().ok().filter(|count| *count <= COPIES_MAX);
    let count =
        count.ok_or_else(|| format!("write PROGRAM=COUNT with at most {COPIES_MAX} copies, as in web=2"))?;
    Ok(Copies { program: parse_name(program)?, count })
}

/// The name of a copy, counted from 1. The first has no number, so it keeps its state when copies are added.
pub(crate) fn copy_name(program: &str, copy: u16) -> String {
    if copy == 1 { program.to_owned() } else { format!("{program}.{copy}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_blank_lines_and_carriage_returns_are_skipped() {
        let programs = parse("# all\r\n\r\nWeb_1:uvicorn app:app # here\r\n").unwrap();
        assert_eq!(programs, [Program { name: "web_1".into(), line: "uvicorn app:app # here".into() }]);
    }

    #[test]
    fn a_carriage_return_alone_ends_a_line() {
        assert_eq!(parse("web: a\rworker: b\r"), parse("web: a\nworker: b\n"));
    }

    #[test]
    fn an_error_names_its_line() {
        for line in ["python app.py", "jobs:  ", "a.b: run", ": run", "WEB: again", "jobs: \0"] {
            assert!(parse(&format!("web: run\n{line}")).unwrap_err().starts_with("line 2: "), "{line}");
        }
    }
}
