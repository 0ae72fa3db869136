#!/usr/bin/env python3
"""Generates docs/develop/constants.md from the numeric constants of the product crates and their doc comments.

    constants.py            writes the page
    constants.py --check    fails if the page is stale

Both fail if a limit has no doc comment. A limit is a `Duration`, or a constant with `MAX` or `MIN` in its name. Other numeric
constants are listed if they have a doc comment, except for the tags of wire formats.
"""

import argparse
import ast
import operator
import re
import sys
import tomllib
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PAGE = ROOT / "docs/develop/constants.md"

INTRODUCTION = """# Constants

This appendix lists the fixed limits, timeouts and thresholds of every crate. [Limits](../reference/limits.md) has the settings, and
the fixed sizes that users are likely to reach.

`tests/manual/constants.py` generates this page from the doc comments of the constants. Edit the comment, then run that program.
"""

CONSTANT = re.compile(
    r"^(?P<head>(?: *(?:///|#\[).*\n)*) *(?:pub(?:\([^)]*\))? )?const (?P<name>[A-Z][A-Z0-9_]*): "
    r"(?P<type>[ui](?:\d+|size)|f32|f64|Duration|\[Duration; \d+\]) =\s+(?P<expression>[^;]+);",
    re.MULTILINE,
)
# Relies on rustfmt: a top-level module closes with a brace in the first column.
TEST_MODULE = re.compile(r"^#\[cfg\((?:all\()?test\b.*\n(?:#\[.*\n)*(?:pub\S* )?mod \w+ \{\n(?:.*\n)*?\}$", re.MULTILINE)
TAG_TYPES = ("u8", "i8", "i32")

MICROSECONDS = {"micros": 1, "millis": 1000, "secs": 10**6, "mins": 60 * 10**6, "hours": 3600 * 10**6}
TIME_UNITS = (("days", 86_400 * 10**6), ("h", 3600 * 10**6), ("min", 60 * 10**6), ("s", 10**6), ("ms", 1000), ("µs", 1))
BYTE_UNITS = (("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10))
OPERATORS: dict[type[ast.operator], Callable[[int, int], int]] = {
    ast.Add: operator.add,
    ast.Sub: operator.sub,
    ast.Mult: operator.mul,
    ast.Div: operator.floordiv,
    ast.LShift: operator.lshift,
}


@dataclass(frozen=True)
class Constant:
    file: Path
    name: str
    type: str
    expression: str
    comment: str

    def is_limit(self) -> bool:
        return "Duration" in self.type or not {"MAX", "MIN"}.isdisjoint(self.name.split("_"))

    def is_listed(self) -> bool:
        return self.is_limit() or (bool(self.comment) and self.type not in TAG_TYPES)

    def value(self) -> str:
        """The value in readable units, or the Rust expression if it is more than arithmetic on integers."""
        duration = re.fullmatch(r"Duration::from_(\w+)\((.*)\)", self.expression)
        number = evaluate(duration[2] if duration else self.expression)
        if number is None:
            return f"`{self.expression}`"
        if duration:
            return in_units(number * MICROSECONDS[duration[1]], TIME_UNITS)
        is_size = "BYTES" in self.name.split("_") or re.search(r"<< [123]0$|\* 1024$", self.expression)
        return in_units(number, BYTE_UNITS if is_size else ())


def evaluate(expression: str) -> int | None:
    """The value of an expression of decimal integers, or None for any other expression."""

    def value(node: ast.expr) -> int:
        if isinstance(node, ast.BinOp):
            return OPERATORS[type(node.op)](value(node.left), value(node.right))
        return int(ast.unparse(node))

    return value(ast.parse(expression, mode="eval").body) if re.fullmatch(r"[\d_ ()+*/<-]+", expression) else None


def in_units(number: int, units: tuple[tuple[str, int], ...]) -> str:
    for unit, size in units:
        if number >= size and number % size == 0:
            return "1 day" if (unit, number) == ("days", size) else f"{number // size} {unit}"
    return f"{number:,}" if number >= 10_000 else str(number)


def crates() -> Iterator[tuple[str, Path]]:
    """The names and directories of the workspace's crates, without tests and examples."""
    for member in tomllib.loads((ROOT / "Cargo.toml").read_text("utf-8"))["workspace"]["members"]:
        if Path(member).parts[0] not in ("tests", "examples"):
            yield tomllib.loads((ROOT / member / "Cargo.toml").read_text("utf-8"))["package"]["name"], ROOT / member


def constants(crate: Path) -> Iterator[Constant]:
    for file in sorted((crate / "src").rglob("*.rs")):
        if not {"tests", "fuzzing"}.isdisjoint(file.relative_to(crate).with_suffix("").parts):
            continue
        for found in CONSTANT.finditer(TEST_MODULE.sub("", file.read_text("utf-8"))):
            head = [line.strip() for line in found["head"].splitlines()]
            if "#[cfg(test)]" not in head:
                comment = " ".join(word for line in head if line.startswith("///") for word in line[3:].split())
                yield Constant(file, found["name"], found["type"], " ".join(found["expression"].split()), comment)


def row(constant: Constant, crate: Path) -> str:
    # Rustdoc links lead nowhere in Markdown, so only their text stays.
    comment = re.sub(r"\[(`[^`]+`|[^\]`]+(?=\]\())\](?:\([^)]*\))?", r"\1", constant.comment)
    link = f"[{constant.file.relative_to(crate / 'src').as_posix()}](../../{constant.file.relative_to(ROOT).as_posix()})"
    cells = (f"`{constant.name}`", constant.value(), link, comment)
    return "| " + " | ".join(cell.replace("|", r"\|") for cell in cells) + " |\n"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--check", action="store_true", help="write nothing, and fail if the page is stale")
    check: bool = parser.parse_args().check

    page = INTRODUCTION
    problems: list[str] = []
    for name, crate in crates():
        listed = [constant for constant in constants(crate) if constant.is_listed()]
        problems += [f"{each.file.relative_to(ROOT)}: {each.name} needs a doc comment" for each in listed if not each.comment]
        if listed:
            page += f"\n## {name}\n\n| Name | Value | File | Comment |\n|---|---|---|---|\n" + "".join(row(each, crate) for each in listed)

    if not check:
        PAGE.write_text(page, "utf-8")
    elif not PAGE.exists() or PAGE.read_text("utf-8") != page:
        problems.append(f"{PAGE.relative_to(ROOT)} is stale: run tests/manual/constants.py")
    for problem in problems:
        print(problem, file=sys.stderr)
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
