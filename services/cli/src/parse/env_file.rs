//! Parses a `.env` file. Errors quote nothing from it, since it holds secrets.

use qmesh::files;

/// Parses lines of the form `[export] NAME=VALUE`. A quoted value may span lines. Nothing is expanded.
pub(crate) fn parse(text: &str) -> Result<Vec<(String, String)>, String> {
    let text = Vec::from_iter(files::lines(text)).join("\n");
    let mut variables = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        if rest.starts_with('#') {
            take_line(&mut rest);
        } else {
            let before = &text[..text.len() - rest.len()];
            let locate = |why| format!("line {}: {why}", before.matches('\n').count() + 1);
            variables.push(take_variable(&mut rest).map_err(locate)?);
        }
        rest = rest.trim_start();
    }
    Ok(variables)
}

fn take_variable(rest: &mut &str) -> Result<(String, String), &'static str> {
    let (name, after) = rest.split_once('=').unwrap_or_default();
    let name = name.strip_prefix("export ").unwrap_or(name).trim_matches([' ', '\t']);
    if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte)) {
        return Err("write NAME=VALUE");
    }
    *rest = after.trim_start_matches([' ', '\t']);
    let value = if rest.starts_with(['"', '\'']) {
        let value = take_quoted(rest).ok_or("the closing quote is missing")?;
        if take_line(rest).trim_start().starts_with(|first| first != '#') {
            return Err("text follows the closing quote; quote the whole value");
        }
        value
    } else {
        *rest = after;
        let line = take_line(rest);
        let comment = [" #", "\t#"].into_iter().filter_map(|start| line.find(start)).min();
        line[..comment.unwrap_or(line.len())].trim().to_owned()
    };
    if value.contains('\0') {
        Err("a value cannot contain a zero byte")
    } else {
        Ok((name.to_owned(), value))
    }
}

fn take_quoted(rest: &mut &str) -> Option<String> {
    let mut characters = rest.chars();
    let quote = characters.next()?;
    let mut value = String::new();
    loop {
        match characters.next()? {
            closing if closing == quote => break,
            '\\' if quote == '"' => match characters.next()? {
                'n' => value.push('\n'),
                't' => value.push('\t'),
                escaped @ ('"' | '\\' | '$') => value.push(escaped),
                other => value.extend(['\\', other]),
            },
            other => value.push(other),
        }
    }
    *rest = characters.as_str();
    Some(value)
}

fn take_line<'a>(rest: &mut &'a str) -> &'a str {
    let (line, after) = rest.split_once('\n').unwrap_or((*rest, ""));
    *rest = after;
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_plain_or_quoted() {
        for (text, value) in [
            ("# note\r\n\r\nexport A = b c # note\r\n", "b c"),
            ("A=#b=$c#d", "#b=$c#d"),
            ("A= # note", ""),
            (r"A='b \n # c' # note", r"b \n # c"),
            (r#"A="b\n\"c\"\d""#, "b\n\"c\"\\d"),
            ("A=\"b\r\nc\"\r\n", "b\nc"),
            ("# note\rA=b\r", "b"),
        ] {
            assert_eq!(parse(text), Ok(vec![("A".to_owned(), value.to_owned())]), "{text}");
        }
    }

    #[test]
    fn an_error_names_its_line_and_no_value() {
        for line in ["secret", "secret\nC=d", "=secret", "B='secret", "B='a'secret", "B=secret\0"] {
            let error = parse(&format!("A=\n{line}")).unwrap_err();
            assert!(error.starts_with("line 2: ") && !error.contains("secret"), "{error}");
        }
    }

    proptest::proptest! {
        #[test]
        fn no_text_panics(text in "(A=|[aé:=#'\"\\\\ \r\n]){0,16}") {
            drop((parse(&text), crate::parse::procfile::parse(&text)));
        }
    }
}
