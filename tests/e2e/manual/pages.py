#!/usr/bin/env python3
"""Checks that the compiler sees all Rust in the manual.

A `rust` block is a doctest, so its page must be listed in tests/src/manual.rs. A block behind `<!-- excerpt of: PATH -->` quotes a
compiled file: its lines must appear there in the same order, with `// …` for gaps. An `rs` block must be such an excerpt.
"""

import re
import sys
from collections.abc import Iterator
from pathlib import Path

from commands import MANUAL, ROOT

BLOCK = re.compile(r"(?:<!-- excerpt of: (?P<source>\S+) -->\n)?^```(?P<language>[^\n]*)\n(?P<block>.*?)^```$", re.DOTALL | re.MULTILINE)


def unindented(code: str) -> str:
    """The lines without indentation, each between two newlines, so that only whole lines match."""
    return "\n" + "".join(f"{line.strip()}\n" for line in code.splitlines())


def excerpt_fault(path: str, excerpt: str) -> str | None:
    """Describes the first piece of an excerpt that the file lacks. An excerpt may differ in indentation, and omit lines at `// …`."""
    rest = unindented((ROOT / path).read_text())
    for piece in re.split(r"^ *// …\n", excerpt, flags=re.MULTILINE):
        _, found, after = rest.partition(unindented(piece))
        if not found:
            return f"{path} does not have these lines of the page, or has them in another order:\n{piece}"
        rest = "\n" + after
    return None


def faults(page: Path, doctests: str) -> Iterator[str]:
    for found in BLOCK.finditer(page.read_text()):
        language = found["language"]
        if found["source"]:
            if fault := excerpt_fault(found["source"], found["block"]):
                yield fault
        elif language == "rs" or (language.startswith("rust") and language not in ("rust", "rust,no_run")):
            yield f"nothing compiles a `{language}` block"
        elif language.startswith("rust") and f'"../../{page.relative_to(ROOT)}"' not in doctests:
            yield "tests/src/manual.rs does not list this page"


def main() -> None:
    doctests = (ROOT / "tests/src/manual.rs").read_text()
    found = [f"{page.relative_to(ROOT)}: {fault}" for page in MANUAL for fault in faults(page, doctests)]
    if found:
        sys.exit("\n".join(found))


if __name__ == "__main__":
    main()
