"""Checks that the compiler sees all Rust in the manual.

A `rust` block is a doctest, so its page must be listed in tests/src/manual.rs. A block behind `<!-- excerpt of: PATH -->` quotes a
compiled file: its lines must appear there in the same order, with `// …` for gaps. An `rs` block must be such an excerpt.
"""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from e2e.manual.commands import MANUAL, name_of
from e2e.manual.pages import excerpt_fault
from e2e.support.paths import ROOT

BLOCK = re.compile(r"(?:<!-- excerpt of: (?P<source>\S+) -->\n)?^```(?P<language>[^\n]*)\n(?P<block>.*?)^```$", re.DOTALL | re.MULTILINE)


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


@pytest.mark.parametrize("page", MANUAL, ids=name_of)
def test_the_compiler_sees_all_rust(page: Path) -> None:
    found = list(faults(page, (ROOT / "tests/src/manual.rs").read_text()))
    assert not found, "\n".join(found)
