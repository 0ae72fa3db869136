"""Tests of PostgreSQL failover and shards. They need root.

    QMESH_BINARY=target/debug/qmesh python -m pytest tests/e2e/failover/test_shards.py

Each test runs in a second pytest, in private namespaces without a route outside. Its processes and files end with them, but its logs
are copied to target/failover. `-rP` shows the figures that the tests print.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from commands import ROOT
from namespaces import FOLDER, ISOLATED, prepare, run

INSIDE = "FAILOVER_TEST_IS_ISOLATED"
TEST_SECONDS_MAX = 900

pytest.register_assert_rewrite("application", "patroni", "servers")


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    binary = Path(os.environ["QMESH_BINARY"]).resolve()
    if INSIDE in os.environ:
        prepare(str(binary))
        run("mount -t tmpfs tmpfs /dev/shm")
        return None
    environment = os.environ | {INSIDE: "1", "QMESH_BINARY": str(binary), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONDONTWRITEBYTECODE": "1"}
    # The shell is the first process, and reaps orphans: PostgreSQL does not start beside its own zombie.
    shell = ["sh", "-c", '"$@"; exit', "sh"]
    test = [sys.executable, "-m", "pytest", "-qqs", "--tb=short", f"{pyfuncitem.path}::{pyfuncitem.name}"]
    if subprocess.run([*ISOLATED, *shell, *test], env=environment, stdin=subprocess.DEVNULL, timeout=TEST_SECONDS_MAX).returncode != 0:
        pytest.fail(f"the test has failed in its namespaces; its logs are in {kept_logs(pyfuncitem)}", pytrace=False)
    return True


def pytest_runtest_teardown(item: pytest.Item) -> None:
    if INSIDE in os.environ:
        shutil.rmtree(kept_logs(item), ignore_errors=True)
        kept_logs(item).mkdir(parents=True)
        for log in FOLDER.glob("*.log"):
            shutil.copy(log, kept_logs(item))


def kept_logs(item: pytest.Item) -> Path:
    return ROOT / "target/failover" / item.name
