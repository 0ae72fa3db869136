"""The book in target/book has every page of the manual, and no dead link. `.ci/run book` builds it first."""

import json
import os
import re
import subprocess
import sys
from functools import cache
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

import pytest

ROOT = Path(__file__).resolve().parents[3]
DOCS = ROOT / "docs"
BOOK = (ROOT / "target/book").resolve()


class Document(HTMLParser):
    """The targets and anchors of one HTML file."""

    def __init__(self, path: Path) -> None:
        super().__init__()
        self.targets: list[str] = []
        self.anchors: set[str] = set()
        self.feed(path.read_text(encoding="utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name in ("href", "src") and tag != "base":
                self.targets.append(value)
            elif value and name == "id":
                self.anchors.add(value)


@cache
def document(path: Path) -> Document:
    return Document(path)


def why_dead(page: Path, link: str) -> str | None:
    url = urlsplit(link)
    if url.scheme:
        return None
    target = (page.parent / unquote(url.path)).resolve() if url.path else page
    if not target.is_relative_to(BOOK):
        return "it leaves the book"
    if not target.is_file():
        return "there is no such file"
    if url.fragment and unquote(url.fragment) not in document(target).anchors:
        return "there is no such heading"
    return None


def test_the_summary_lists_every_page() -> None:
    summary = DOCS / "SUMMARY.md"
    listed = set(re.findall(r"\]\((.+?)\)", summary.read_text(encoding="utf-8")))
    pages = {page.relative_to(DOCS).as_posix() for page in DOCS.rglob("*.md") if page != summary}
    assert sorted(pages - listed) == []


def test_no_link_is_dead() -> None:
    pages = sorted(BOOK.rglob("*.html"))
    assert len(pages) > 100, "build the book first: mdbook build docs"
    dead = []
    for page in pages:
        for link in document(page).targets:
            if reason := why_dead(page, link):
                dead.append(f"{page.relative_to(BOOK)}: {link}: {reason}")
    assert not dead, "\n".join(dead)


@pytest.mark.parametrize(
    ("written", "source_url", "expected"),
    [
        ("[the file](../../Cargo.toml)", "", "the file (`Cargo.toml`)"),
        ("[`Cargo.toml`](../../Cargo.toml)", "", "`Cargo.toml`"),
        ("[it](../../Cargo.toml)", "https://example.org/main/", "[it](https://example.org/main/Cargo.toml)"),
        ("[it](../README.md#common-questions)", "", "[it](../index.md#common-questions)"),
        ("[it](../../CHANGELOG.md)", "https://example.org/main", "[it](../repository/CHANGELOG.md)"),
        ("`[code](../../Cargo.toml)`", "", "`[code](../../Cargo.toml)`"),
    ],
)
def test_links_are_rewritten_for_the_book(written: str, source_url: str, expected: str) -> None:
    items = [
        {"Chapter": {"source_path": path, "content": content, "sub_items": []}}
        for path, content in [("guides/calls.md", written), ("README.md", ""), ("../CHANGELOG.md", "")]
    ]
    output = subprocess.check_output(
        [sys.executable, DOCS / "mdbook/preprocess.py"],
        input=json.dumps([{}, {"items": items}]),
        env=os.environ | {"QMESH_SOURCE_URL": source_url},
        text=True,
    )
    assert json.loads(output)["items"][0]["Chapter"]["content"] == expected
