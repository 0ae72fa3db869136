#!/usr/bin/env python3
"""Runs the shell commands of released manuals against today's programs.

    released.py DIRECTORY_OF_QMESH COMMIT [PAGE...]

The pages come from git, and run as in commands.py, with the release's sources as $REPOSITORY. A command in a `console` block must
also print what the page shows. released.toml has what a page leaves to its reader, what cannot run here, and what may differ.
"""

import re
import shlex
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from commands import PAGES_AT_ONCE, PARTS, ROOT, run, steps

TABLES = tomllib.loads(Path(__file__).with_suffix(".toml").read_text())
PAGES = ("README.md", "docs/*.md", *(f"docs/{part}/*.md" for part in PARTS))
FOR_CONTRIBUTORS = "docs/testing.md"
TRANSCRIPT = re.compile(r"^\$ ((?:.*\\\n)*.*)\n((?:(?!\$ |```).*\n)*)", re.MULTILINE)


class Page:
    """A page of a release, as a reader would follow it today."""

    def __init__(self, commit: str, name: str, checkout: Path) -> None:
        self.commit, self.name, self.path = commit, name, checkout / name
        lines = self.path.read_text().splitlines(keepends=True)
        for number, assumed in TABLES["assumed"].get(commit, {}).get(name, {}).items():
            directive = assumed if assumed.startswith("file: ") else f"run: {assumed}"
            lines[int(number) - 1] = f"<!-- {directive} -->\n{lines[int(number) - 1]}"
        # The tests that these comments name would build the release.
        self.text = re.sub(r"<!-- run by: .*-->", "", "".join(lines))
        self.documented = [self.spelled(step) for step in self.steps(re.sub(r"<!-- run:.*?-->", "", self.text, flags=re.DOTALL))]
        self.omitted = [(command, reason) for command in self.documented if (reason := self.obstacle(command))]

    def recipe(self) -> Iterator[str]:
        yield f"MANUAL={shlex.quote(str(Path(__file__).resolve().parent))}\n{TABLES['prelude']}"
        shown = TRANSCRIPT.findall(self.text)
        for step in self.steps(self.text):
            output = shown.pop(0)[1].rstrip() if shown and shown[0][0] == step else ""
            command = self.upgraded(self.spelled(step))
            if not self.obstacle(command):
                yield f"prints {shlex.quote(output)} {shlex.quote(command)}" if output else command
        if shown:
            raise ValueError(f"{self.name}: nothing compares the output of {shown[0][0]}")

    def steps(self, text: str) -> list[str]:
        self.path.write_text(text)
        return list(steps(self.path))

    def spelled(self, command: str) -> str:
        for rule in TABLES["spellings"]:
            if self.commit in rule.get("releases", [self.commit]):
                command = re.sub(rule["written"], rule["typed"], command, flags=re.DOTALL)
        return command

    def upgraded(self, command: str) -> str:
        for difference in TABLES["differences"]:
            if self.commit in difference["releases"] and (self.name, command) == (difference["page"], difference["command"]):
                if difference["step"] not in (ROOT / "docs/operate/upgrades.md").read_text():
                    raise ValueError(f"docs/operate/upgrades.md lacks the step: {difference['step']}")
                print(f"{self.commit} {self.name}: differs: {command}: {difference['step']}")
                return str(difference["instead"])
        return command

    @staticmethod
    def obstacle(command: str) -> str | None:
        return next((reason for reason, pattern in TABLES["obstacles"].items() if re.search(pattern, command)), None)


def main() -> None:
    built, commit = Path(sys.argv[1]).resolve(), sys.argv[2]
    with tempfile.TemporaryDirectory() as directory:
        checkout = Path(directory)
        subprocess.run(["tar", "--extract"], input=subprocess.check_output(["git", "archive", commit], cwd=ROOT), cwd=checkout, check=True)
        # The pages find third-party clients there, and today's packages.
        (checkout / "target").symlink_to(ROOT / "target")
        names = sys.argv[3:] or [str(path.relative_to(checkout)) for pattern in PAGES for path in sorted(checkout.glob(pattern))]
        pages = [page for name in names if name != FOR_CONTRIBUTORS and (page := Page(commit, name, checkout)).documented]
        with ThreadPoolExecutor(PAGES_AT_ONCE) as pool:
            passed = list(pool.map(lambda page: run(f"{commit} {page.name}", page.recipe(), built, checkout), pages))
    omitted = [f"{commit} {page.name}: not run, because it {reason}: {command.splitlines()[0]}" for page in pages for command, reason in page.omitted]
    print(*omitted, f"{commit}: {sum(len(page.documented) for page in pages)} commands on {len(pages)} pages, {len(omitted)} not run", sep="\n")
    if not pages or not all(passed):
        sys.exit(f"{commit}: {passed.count(False)} of {len(pages)} pages have commands that fail")


if __name__ == "__main__":
    main()
