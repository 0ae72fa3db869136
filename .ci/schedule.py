"""Reads .ci/schedule.toml."""

import sys
import tomllib
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path

CI = Path(__file__).resolve().parent
LOGS = CI.parent / "target" / "ci"
# The step that installs the `programs` of the selected steps.
APT = "apt"
LOAD_MAX = 4


@dataclass
class Step:
    """An entry of schedule.toml, which explains the fields."""

    name: str
    position: int
    load: int
    minutes: float = 10
    takes: float = 0
    cargo: bool = False
    always: bool = False
    rotates: bool = True
    paths: list[str] = field(default_factory=list)
    needs: list[str] = field(default_factory=list)
    after: list[str] = field(default_factory=list)
    programs: list[str] = field(default_factory=list)

    @property
    def script(self) -> Path:
        return CI / "steps" / self.name

    @property
    def log(self) -> Path:
        return LOGS / f"{self.name}.log"

    @property
    def summary(self) -> str:
        """The line below the shebang."""
        return self.script.read_text().splitlines()[1].removeprefix("# ")


def read_schedule() -> dict[str, Step]:
    steps: dict[str, Step] = {}
    for name, fields in tomllib.loads((CI / "schedule.toml").read_text()).items():
        step = Step(name, len(steps), **fields)
        if step.programs:
            step.needs.append(APT)
        # Together, these two rules guarantee that some step can always start.
        if unknown := set(step.needs + step.after) - set(steps):
            sys.exit(f"ci: schedule.toml must list {', '.join(sorted(unknown))} above {name}")
        if not 0 <= step.load <= LOAD_MAX:
            sys.exit(f"ci: the load of {name} must be between 0 and {LOAD_MAX}")
        steps[name] = step
    if unmatched := set(steps) ^ {script.name for script in (CI / "steps").iterdir()}:
        sys.exit(f"ci: each step needs a file in .ci/steps and an entry in schedule.toml: {', '.join(sorted(unmatched))}")
    needed = {name for step in steps.values() for name in step.needs}
    if never := [step.name for step in steps.values() if not (step.always or step.paths or step.name in needed)]:
        sys.exit(f"ci: only --all would run these steps; give them `paths` or `always`: {', '.join(never)}")
    return steps


def with_needs(steps: dict[str, Step], names: Iterable[str]) -> list[Step]:
    """Returns the named steps and their prerequisites, in the order of the schedule."""
    selected = set(names)
    for step in reversed(steps.values()):
        if step.name in selected:
            selected.update(step.needs)
    return [step for step in steps.values() if step.name in selected]
