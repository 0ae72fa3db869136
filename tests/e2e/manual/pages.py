"""Compares an excerpt on a page with its source."""

import re

from e2e.support.paths import ROOT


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
