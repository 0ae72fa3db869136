#!/usr/bin/env python3
"""Keeps the commands working that released manuals have documented.

Their old paths are links to this file. Python puts this folder on its path, so it finds the package `e2e`.
"""

import argparse
import os
import runpy
import sys
from pathlib import Path

from e2e.support.paths import ROOT, TARGET

# Each of these takes the arguments that it always took.
PROGRAMS = {
    "deploy/scale.py": "e2e.deploy.scale",
    "paths/congestion.py": "e2e.networks.congestion",
    "paths/delayed.py": "e2e.networks.delayed",
    "soak/verdict.py": "e2e.soak.verdict",
    "tunnels/speed.py": "e2e.tunnels.speed",
}
# For each test: its file, and the options of pytest that stand for its arguments after the binary.
TESTS = {
    "console/console.py": ("console/test_console.py", ["--screenshots"]),
    "deploy/shop.py": ("deploy/test_shop.py", []),
    "gateway/grpc_interop.py": ("gateway/test_grpc_interop.py", []),
    "messages/qight.py": ("messages/test_qight.py", ["--seeds", "--first-seed"]),
    "paths/without_udp.py": ("networks/test_without_udp.py", []),
    "telemetry/otlp.py": ("telemetry/test_otlp.py", []),
    "telemetry/prometheus.py": ("telemetry/test_prometheus.py", []),
    "tunnels/programs.py": ("tunnels/test_programs.py", []),
}


def run_test(file: str, options: list[str]) -> None:
    parser = argparse.ArgumentParser(description=f"Runs tests/e2e/{file} under pytest.")
    parser.add_argument("qmesh", type=Path, help="the binary, or its folder")
    for option in options:
        parser.add_argument(option.removeprefix("--"), nargs="?")
    given = vars(parser.parse_args())
    qmesh = given.pop("qmesh")
    os.environ["QMESH_BINARY"] = str(qmesh / "qmesh" if qmesh.is_dir() else qmesh)
    flags = [f"--{name}={value}" for name, value in given.items() if value is not None]
    # `.ci/run python` installs pytest there.
    installed = TARGET / "python/bin/python"
    python = str(installed) if installed.exists() else sys.executable
    os.execv(python, [python, "-m", "pytest", "--capture=no", str(ROOT / "tests/e2e" / file), *flags])


def main() -> None:
    link = "/".join(Path(sys.argv[0]).absolute().parts[-2:])
    if link in PROGRAMS:
        runpy.run_module(PROGRAMS[link], run_name="__main__", alter_sys=True)
    elif link in TESTS:
        run_test(*TESTS[link])
    else:
        sys.exit(__doc__)


if __name__ == "__main__":
    main()
