#!/usr/bin/env python3
"""An mdBook preprocessor that makes links written for the repository work in the book.

A page outside `docs` that SUMMARY.md lists becomes a chapter under `repository/`. A link to any other file
outside `docs` leads to QMESH_SOURCE_URL plus its path. Without that variable, it becomes text with the path.
"""

import json
import os
import posixpath
import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
MANUAL = "docs/"

# Code and comments are matched first, so that nothing in them counts as a link.
PIECE = re.compile(
    r"""
      ^[ ]*```.*?^[ ]*```
    | <!--.*?-->
    | `[^`]*`
    | (?P<image>!?)\[(?P<text>(?:`[^`]*`|[^\[\]`])*)\]\((?P<target>[^)\s]+)\)
    """,
    re.DOTALL | re.MULTILINE | re.VERBOSE,
)


def chapters(items: list[Any]) -> Iterator[dict[str, Any]]:
    for item in items:
        if isinstance(item, dict) and "Chapter" in item:
            yield item["Chapter"]
            yield from chapters(item["Chapter"]["sub_items"])


def place_in_book(source: str) -> str:
    """The path in the book for a path in the repository."""
    place = source.removeprefix(MANUAL) if source.startswith(MANUAL) else f"repository/{source}"
    return re.sub(r"(^|/)README\.md$", r"\1index.md", place)


@dataclass(frozen=True)
class Links:
    pages: frozenset[str]
    source_url: str

    def rewrite(self, page: str, content: str) -> str:
        return PIECE.sub(lambda piece: self.rewrite_piece(page, piece), content)

    def rewrite_piece(self, page: str, piece: re.Match[str]) -> str:
        target = piece["target"]
        if target is None or target.startswith("#") or ":" in target:
            return piece[0]

        file, separator, anchor = target.partition("#")
        source = posixpath.normpath(posixpath.join(posixpath.dirname(page), file))
        if not (ROOT / source).exists():
            sys.exit(f"{page}: the link {target} leads to no file")
        if f"{source}/README.md" in self.pages:
            source = f"{source}/README.md"

        text = piece["text"]
        if source == "docs/SUMMARY.md":
            # The sidebar takes its place.
            return text
        if source in self.pages or (source.startswith(MANUAL) and (ROOT / source).is_file()):
            directory = posixpath.dirname(place_in_book(page)) or "."
            destination = posixpath.relpath(place_in_book(source), directory)
        elif self.source_url:
            destination = f"{self.source_url.rstrip('/')}/{source}"
        elif f"/{source}".endswith("/" + text.strip("`/")):
            return f"`{source}`"
        else:
            return f"{text} (`{source}`)"
        return f"{piece['image']}[{text}]({destination}{separator}{anchor})"


def source_of(chapter: dict[str, Any]) -> str:
    return posixpath.normpath(MANUAL + Path(chapter["source_path"]).as_posix())


def main() -> None:
    if sys.argv[1:2] == ["supports"]:
        return
    _context, book = json.load(sys.stdin.buffer)
    pages = frozenset(source_of(chapter) for chapter in chapters(book["items"]))
    links = Links(pages, os.environ.get("QMESH_SOURCE_URL", ""))
    for chapter in chapters(book["items"]):
        source = source_of(chapter)
        content = links.rewrite(source, chapter["content"])
        # rustdoc skips `rs` blocks, which are excerpts of compiled files.
        chapter["content"] = re.sub(r"^```rs$", "```rust", content, flags=re.MULTILINE)
        chapter["path"] = place_in_book(source)
    json.dump(book, sys.stdout)


if __name__ == "__main__":
    main()
