#!/usr/bin/env python3
"""Checks that the manual is short, and that the compiler sees all of its Rust.

A `rust` block is a doctest, so its page must be listed in tests/src/manual.rs. A block behind `<!-- excerpt of: PATH -->` quotes a
compiled file: its lines must appear there in the same order, with `// …` for gaps. An `rs` block must be such an excerpt.
"""

import re
import sys
from collections.abc import Iterator
from pathlib import Path

from commands import MANUAL, ROOT

WORDS_MAX = 42_000
BLOCK = re.compile(r"(?:<!-- excerpt of: (?P<source>\S+) -->\n)?^```(?P<language>[^\n]*)\n(?P<block>.*?)^```$", re.DOTALL | re.MULTILINE)


def faults(page: Path, doctests: str) -> Iterator[str]:
    for found in BLOCK.finditer(page.read_text()):
        language = found["language"]
        if found["source"]:
            source = (line.strip() for line in (ROOT / found["source"]).read_text().splitlines())
            quoted = (line.strip() for line in found["block"].splitlines())
            # `in` consumes the iterator, which checks the order.
            missing = next((line for line in quoted if line not in ("", "// …") and line not in source), None)
            if missing:
                yield f"{found['source']} does not have this line, or not in this order: {missing}"
        elif language == "rs" or (language.startswith("rust") and language not in ("rust", "rust,no_run")):
            yield f"nothing compiles a `{language}` block"
        elif language.startswith("rust") and f'"../../{page.relative_to(ROOT)}"' not in doctests:
            yield "tests/src/manual.rs does not list this page"


def main() -> None:
    doctests = (ROOT / "tests/src/manual.rs").read_text()
    found = [f"{page.relative_to(ROOT)}: {fault}" for page in MANUAL for fault in faults(page, doctests)]
    words = sum(len(page.read_text().split()) for page in MANUAL)
    if words > WORDS_MAX:
        found.append(f"the manual has {words} words, more than {WORDS_MAX}; move mechanisms to docs/develop/design")
    if found:
        sys.exit("\n".join(found))
    print(f"the manual has {words} words on {len(MANUAL)} pages")


if __name__ == "__main__":
    main()
