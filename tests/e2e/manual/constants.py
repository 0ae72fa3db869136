#!/usr/bin/env python3
"""Checks that every limit in the product crates has a doc comment.

A limit is a `Duration` constant, or a numeric constant with `MAX` or `MIN` in its name.
"""

import re
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]

CONSTANT = re.compile(
    r"^(?P<head>(?: *(?:///|#\[).*\n)*) *(?:pub(?:\([^)]*\))? )?const (?P<name>[A-Z][A-Z0-9_]*): "
    r"(?P<type>[ui](?:\d+|size)|f32|f64|Duration|\[Duration; \d+\]) =",
    re.MULTILINE,
)
# Relies on rustfmt: a top-level module closes with a brace in the first column.
TEST_MODULE = re.compile(r"^#\[cfg\((?:all\()?test\b.*\n(?:#\[.*\n)*(?:pub\S* )?mod \w+ \{\n(?:.*\n)*?\}$", re.MULTILINE)


def sources() -> Iterator[Path]:
    """The source files of the workspace's crates, without tests and examples."""
    for member in tomllib.loads((ROOT / "Cargo.toml").read_text("utf-8"))["workspace"]["members"]:
        for file in sorted((ROOT / member / "src").rglob("*.rs")):
            if {"tests", "examples", "fuzzing"}.isdisjoint(file.relative_to(ROOT).with_suffix("").parts):
                yield file


def undocumented_limits(source: str) -> Iterator[str]:
    for found in CONSTANT.finditer(TEST_MODULE.sub("", source)):
        is_limit = "Duration" in found["type"] or not {"MAX", "MIN"}.isdisjoint(found["name"].split("_"))
        if is_limit and "/// " not in found["head"] and "#[cfg(test)]" not in found["head"]:
            yield found["name"]


def main() -> None:
    found = [f"{file.relative_to(ROOT)}: {name} needs a doc comment" for file in sources() for name in undocumented_limits(file.read_text("utf-8"))]
    if found:
        sys.exit("\n".join(found))


if __name__ == "__main__":
    main()
