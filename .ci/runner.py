"""Runs the steps in .ci/steps, in parallel where .ci/schedule.toml allows it.

Without a step, runs all of them. With steps, runs only those and the steps that install or build their prerequisites.
A full run needs Rust, a C compiler, git, Python 3.11 and root on Debian.
"""

import argparse
import contextlib
import os
import shutil
import signal
import subprocess
import sys
import time
import tomllib
from dataclasses import dataclass, field
from pathlib import Path

CI = Path(__file__).resolve().parent
LOGS = CI.parent / "target" / "ci"
# The step that installs the `programs` of the selected steps.
APT = "apt"
LOAD_MAX = 4
POLL_SECONDS = 0.1
KILL_AFTER_SECONDS = 5


@dataclass
class Step:
    """An entry of schedule.toml, which explains the fields."""

    name: str
    load: int
    minutes: float = 10
    cargo: bool = False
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


@dataclass
class Outcome:
    """How a step ended. `problem` is empty if the step passed."""

    problem: str
    seconds: float = 0
    cpu_seconds: float = 0


def read_schedule() -> dict[str, Step]:
    steps: dict[str, Step] = {}
    for name, fields in tomllib.loads((CI / "schedule.toml").read_text()).items():
        step = Step(name, **fields)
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
    return steps


def select(steps: dict[str, Step], names: list[str]) -> list[Step]:
    """Returns the named steps and their prerequisites, in the order of the schedule."""
    selected = set(names or steps)
    for step in reversed(steps.values()):
        if step.name in selected:
            selected.update(step.needs)
    return [step for step in steps.values() if step.name in selected]


def clock(seconds: float) -> str:
    return f"{int(seconds) // 60} min {int(seconds) % 60:02} s"


def lower_priority() -> None:
    os.nice(19)
    # With autogroups, Linux divides the CPU between sessions first, and a process's niceness counts only within its session.
    with contextlib.suppress(OSError):
        Path("/proc/self/autogroup").write_text("19")


def processes_of(session: int) -> list[int]:
    """Returns the live processes of a session, and their descendants in other sessions, parents first.

    A script that is signalled after its child would see the child end, and go on with its next command.
    """
    parents, members = {}, set()
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            state, parent, _group, own_session = stat.read_bytes().rpartition(b")")[2].split()[:4]
            if state != b"Z":
                parents[int(stat.parent.name)] = int(parent)
                if int(own_session) == session:
                    members.add(int(stat.parent.name))
    found = [process for process in members if parents[process] not in members]
    while children := [process for process, parent in parents.items() if parent in found and process not in found]:
        found += children
    return found


class Job:
    """A running step, in a session of its own."""

    def __init__(self, step: Step, environment: dict[str, str]) -> None:
        self.step, self.started = step, time.monotonic()
        with step.log.open("wb") as log:
            self.process = subprocess.Popen(
                ["bash", step.script], cwd=CI.parent, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                start_new_session=True, preexec_fn=None if step.load else lower_priority,
            )

    def poll(self) -> Outcome | None:
        seconds = time.monotonic() - self.started
        exited, status, usage = os.wait4(self.process.pid, os.WNOHANG)
        if exited:
            code = self.process.returncode = os.waitstatus_to_exitcode(status)
            return Outcome(f"failed with exit code {code}" if code else "", seconds, usage.ru_utime + usage.ru_stime)
        return Outcome("timed out", seconds) if seconds > self.step.minutes * 60 else None

    def stop(self) -> None:
        """Stops the step, and any process that it left behind."""
        for number in (signal.SIGTERM, signal.SIGKILL):
            for process in processes_of(self.process.pid):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(process, number)
            deadline = time.monotonic() + KILL_AFTER_SECONDS
            while processes_of(self.process.pid) and time.monotonic() < deadline:
                time.sleep(POLL_SECONDS)
        self.process.poll()


class Run:
    """Schedules the selected steps, and collects their outcomes."""

    def __init__(self, steps: list[Step], keep_going: bool) -> None:
        self.steps, self.keep_going, self.started = steps, keep_going, time.monotonic()
        self.jobs: dict[str, Job] = {}
        self.outcomes: dict[str, Outcome] = {}
        self.interrupted = False
        programs = sorted({program for step in steps for program in step.programs})
        self.environment = os.environ | {"CI_PROGRAMS": " ".join(programs), "CI_KEEP_GOING": "1" if keep_going else ""}

    def failed(self) -> list[str]:
        return [name for name, outcome in self.outcomes.items() if outcome.problem]

    def interrupt(self, _number: int, _frame: object) -> None:
        self.interrupted = True

    def can_start(self, step: Step) -> bool:
        unfinished = {other.name for other in self.steps} - set(self.outcomes)
        running = [job.step for job in self.jobs.values()]
        return (
            unfinished.isdisjoint(step.needs + step.after)
            and step.load + sum(other.load for other in running) <= LOAD_MAX
            and not (step.cargo and any(other.cargo for other in running))
        )

    def start_steps(self) -> None:
        for step in self.steps:
            if step.name in self.jobs or step.name in self.outcomes:
                continue
            if missing := [name for name in step.needs if name in self.failed()]:
                self.outcomes[step.name] = Outcome(f"skipped, needs {', '.join(missing)}")
            elif self.can_start(step):
                print(f"--- {step.name} started at {clock(time.monotonic() - self.started)}")
                self.jobs[step.name] = Job(step, self.environment)

    def finish(self, job: Job, outcome: Outcome) -> None:
        job.stop()
        del self.jobs[job.step.name]
        self.outcomes[job.step.name] = outcome
        free = shutil.disk_usage(LOGS).free >> 30
        print(f"\n=== {job.step.name} {outcome.problem or 'passed'} after {clock(outcome.seconds)} ({free} GiB free)")
        print(job.step.log.read_text(errors="replace"))

    def run(self) -> None:
        try:
            while len(self.outcomes) < len(self.steps) and not self.interrupted and (self.keep_going or not self.failed()):
                self.start_steps()
                time.sleep(POLL_SECONDS)
                for job in list(self.jobs.values()):
                    if outcome := job.poll():
                        self.finish(job, outcome)
        finally:
            for job in self.jobs.values():
                job.stop()

    def report(self) -> bool:
        """Prints the time of each step. Returns true if all steps passed."""
        print(f"\n{'elapsed':>12} {'CPU':>12}  step")
        for name, outcome in self.outcomes.items():
            print(f"{clock(outcome.seconds):>12} {clock(outcome.cpu_seconds):>12}  {name} {outcome.problem}".rstrip())
        total = clock(time.monotonic() - self.started)
        if unfinished := [step.name for step in self.steps if step.name not in self.outcomes]:
            print(f"\nci: not finished: {' '.join(unfinished)}")
        if self.failed():
            print(f"\nci: failed after {total}: {' '.join(self.failed())} (logs in {LOGS})")
        elif not unfinished:
            print(f"\nci: all {len(self.steps)} steps passed in {total}")
        return not unfinished and not self.failed()


def main() -> None:
    parser = argparse.ArgumentParser(prog=".ci/run", description=__doc__)
    parser.add_argument("steps", nargs="*", metavar="STEP")
    parser.add_argument("--list", action="store_true", help="list the steps instead of running them")
    parser.add_argument("--keep-going", action="store_true", help="continue after a failure, and list the failed steps at the end")
    arguments, steps = parser.parse_args(), read_schedule()
    if unknown := [name for name in arguments.steps if name not in steps]:
        parser.error(f"no such step: {' '.join(unknown)}; --list shows the steps")
    selected = select(steps, arguments.steps)
    if arguments.list:
        for step in selected:
            print(f"{step.name:14} {step.summary}")
        return
    LOGS.mkdir(parents=True, exist_ok=True)
    run = Run(selected, arguments.keep_going)
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, run.interrupt)
    run.run()
    sys.exit(0 if run.report() else 1)


if __name__ == "__main__":
    main()
