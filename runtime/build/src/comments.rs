//! Marks code in comments as plain text. rustdoc would treat the code as Rust, and `cargo test` would fail on
//! it.

use prost_types::FileDescriptorProto;

/// Markdown treats a line with this indentation as code.
const CODE_INDENT: &str = "    ";

/// The kind of Markdown block at the current line of a comment.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Block<'a> {
    /// A paragraph, which an indented line continues.
    Paragraph,
    /// A blank line or heading between blocks.
    Gap,
    Indented,
    /// Fenced code. Holds the fence that closes it.
    Fenced(&'a str),
}

/// Marks the code in all comments of a file.
pub(crate) fn mark_code_as_text(file: &mut FileDescriptorProto) {
    for location in file.source_code_info.iter_mut().flat_map(|info| &mut info.location) {
        for comment in location.leading_comments.iter_mut().chain(&mut location.trailing_comments) {
            *comment = marked(comment);
        }
    }
}

/// Returns the comment with every code block fenced and tagged as `text`.
fn marked(comment: &str) -> String {
    let (mut marked, mut block) = (String::new(), Block::Gap);
    for line in comment.lines() {
        let text = line.trim();
        let is_indented = line.replace('\t', CODE_INDENT).starts_with(CODE_INDENT) && !text.is_empty();
        if block == Block::Indented && !is_indented && !text.is_empty() {
            marked.push_str(" ````\n");
            block = Block::Gap;
        }
        let fence = fence_of(text);
        block = match (block, fence) {
            (Block::Fenced(opening), _) if text.starts_with(opening) => Block::Gap,
            (Block::Fenced(_) | Block::Indented, _) => block,
            (_, Some(fence)) => {
                marked.push_str(&format!(" {fence}text\n"));
                block = Block::Fenced(fence);
                continue;
            }
            (Block::Gap, None) if is_indented => {
                marked.push_str(" ````text\n");
                Block::Indented
            }
            _ if text.is_empty() || text.starts_with('#') => Block::Gap,
            _ => Block::Paragraph,
        };
        let is_closing = block == Block::Gap && fence.is_some();
        marked.push_str(&if is_closing { format!(" {text}\n") } else { format!("{line}\n") });
    }
    match block {
        Block::Indented => marked + " ````\n",
        Block::Fenced(fence) => format!("{marked} {fence}\n"),
        Block::Paragraph | Block::Gap => marked,
    }
}

/// Returns the code fence (three or more backticks or tildes) at the start of a line, if there is one.
fn fence_of(text: &str) -> Option<&str> {
    let rest = text.trim_start_matches(['`', '~']);
    let fence = &text[..text.len() - rest.len()];
    (fence.len() >= 3 && !rest.contains('`')).then_some(fence)
}

#[cfg(test)]
mod tests {
    use super::marked;

    #[test]
    fn no_code_is_left_for_rustdoc_to_run() {
        for (comment, expected) in [
            (
                " Use:\n\n     x = f();\n\n     g(x)\n Done.\n",
                " Use:\n\n ````text\n     x = f();\n\n     g(x)\n ````\n Done.\n",
            ),
            (" # Use\n\tx = f();\n", " # Use\n ````text\n\tx = f();\n ````\n"),
            (" ```\n x\n\n     y\n ```\n Done.\n", " ```text\n x\n\n     y\n ```\n Done.\n"),
            (" ~~~rust\n x\n", " ~~~text\n x\n ~~~\n"),
            (" A sentence\n     goes on.\n", " A sentence\n     goes on.\n"),
        ] {
            assert_eq!(marked(comment), expected);
        }
    }
}
