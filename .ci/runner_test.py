"""Tests the runner in a temporary directory, with stub steps."""

import contextlib
import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

CI = Path(__file__).resolve().parent
# A step that finishes only while the other one runs too.
MEET = "touch {}; until [ -e {} ]; do sleep 0.05; done"
# A step that fails if another such step runs at the same time.
ALONE = "mkdir busy; sleep 0.3; rmdir busy"


class RunnerTest(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (self.root / ".ci/steps").mkdir(parents=True)
        for name in ("run", "runner.py", "common.sh"):
            shutil.copy(CI / name, self.root / ".ci")

    def step(self, name: str, script: str = "", fields: str = "load = 1") -> None:
        (self.root / ".ci/steps" / name).write_text(f"#!/bin/bash\n# About {name}.\nsource .ci/common.sh\n{script}\necho {name} >>passed\n")
        with (self.root / ".ci/schedule.toml").open("a") as schedule:
            schedule.write(f"{name} = {{ {fields} }}\n")

    def ci(self, *arguments: str, code: int = 0) -> str:
        ended = subprocess.run([self.root / ".ci/run", *arguments], capture_output=True, text=True, timeout=120)
        self.assertEqual(ended.returncode, code, ended.stdout + ended.stderr)
        return ended.stdout + ended.stderr

    def passed(self) -> list[str]:
        return (self.root / "passed").read_text().split()

    def assert_exited(self, id_file: str) -> None:
        stat = Path("/proc", (self.root / id_file).read_text().strip(), "stat")
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            self.assertIn(") Z ", stat.read_text())

    def test_a_step_runs_with_its_prerequisites_only(self) -> None:
        self.step("apt", '[ "$CI_PROGRAMS" = wanted ]')
        self.step("other", fields='load = 1, programs = ["unwanted"]')
        self.step("build", fields='load = 1, programs = ["wanted"]')
        self.step("test", fields='load = 1, needs = ["build"], after = ["other"]')
        self.ci("test")
        self.assertEqual(self.passed(), ["apt", "build", "test"])
        self.assertIn("About other.", self.ci("--list"))
        self.assertIn("no such step: tset", self.ci("tset", code=2))

    def test_light_steps_run_in_parallel(self) -> None:
        self.step("a", MEET.format("a", "b"), "load = 2")
        self.step("b", MEET.format("b", "a"), "load = 2")
        self.ci()

    def test_an_idle_step_runs_beside_a_full_load_at_low_priority(self) -> None:
        self.step("a", MEET.format("a", "b") + f'; [ "$(nice)" = {os.nice(0)} ]', "load = 4")
        self.step("b", MEET.format("b", "a") + '; [ "$(nice)" = 19 ]', "load = 0")
        self.ci()

    def test_heavy_steps_run_one_at_a_time(self) -> None:
        self.step("a", ALONE, "load = 3")
        self.step("b", ALONE, "load = 2")
        self.ci()

    def test_cargo_steps_run_one_at_a_time(self) -> None:
        self.step("a", ALONE, "load = 0, cargo = true")
        self.step("b", ALONE, "load = 1, cargo = true")
        self.ci()

    def test_a_failure_stops_running_steps(self) -> None:
        self.step("slow", "setsid sleep 600 & echo $! >id; wait")
        self.step("bad", "until [ -s id ]; do sleep 0.05; done; check 10 false")
        output = self.ci(code=1)
        self.assertIn("not finished: slow", output)
        self.assertFalse((self.root / "passed").exists())
        self.assert_exited("id")

    def test_keep_going_skips_only_dependents(self) -> None:
        self.step("bad", "check 10 false; check 10 touch second")
        self.step("dependent", fields='load = 1, needs = ["bad"]')
        self.step("later", fields='load = 1, after = ["bad"]')
        self.assertRegex(self.ci("--keep-going", code=1), "ci: failed after .*: bad dependent ")
        self.assertTrue((self.root / "second").exists())
        self.assertIn("later", self.passed())
        self.assertNotIn("dependent", self.passed())

    def test_a_hanging_step_times_out(self) -> None:
        self.step("hang", "sleep 600", "load = 1, minutes = 0.01")
        self.assertIn("hang timed out", self.ci(code=1))

    def test_a_leftover_process_is_stopped(self) -> None:
        self.step("untidy", "sleep 600 & echo $! >id")
        self.ci()
        self.assert_exited("id")

    def test_an_interrupted_run_fails(self) -> None:
        self.step("a", "echo $$ >id; kill $PPID; sleep 600")
        self.assertIn("not finished: a", self.ci(code=1))
        self.assert_exited("id")

    def test_a_script_without_an_entry_is_rejected(self) -> None:
        self.step("a")
        (self.root / ".ci/steps/forgotten").touch()
        self.assertIn("forgotten", self.ci(code=1))


if __name__ == "__main__":
    unittest.main()
