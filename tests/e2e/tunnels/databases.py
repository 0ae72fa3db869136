"""PostgreSQL and Redis servers on the loopback interface, and PostgreSQL's clients."""

import glob
import os
import re
import shutil
import subprocess

from e2e.support.ports import accepts, free_port
from e2e.support.processes import Processes, run
from e2e.support.waiting import wait


def start_postgres(processes: Processes, name: str) -> int:
    """Starts a PostgreSQL server with the tables of pgbench, and returns its port."""
    as_root = os.geteuid() == 0
    as_postgres = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"] if as_root else []
    if as_root:
        shutil.chown(processes.folder, "postgres")
    # The newest installed version.
    postgres = sorted(glob.glob("/usr/lib/postgresql/*/bin"), key=lambda path: int(path.split("/")[4]))[-1]
    port, data = free_port(), f"{processes.folder}/{name}"
    run(
        *as_postgres,
        f"{postgres}/initdb",
        "--pgdata",
        data,
        "--username=postgres",
        "--auth=trust",
        "--no-sync",
    )
    settings = {
        "port": port,
        "listen_addresses": "127.0.0.1",
        "unix_socket_directories": "",
        "fsync": "off",
        "max_connections": 50,
    }
    options = [part for key, value in settings.items() for part in ("-c", f"{key}={value}")]
    processes.start(name, *as_postgres, f"{postgres}/postgres", "-D", data, *options)
    wait(
        name,
        lambda: accepts(port) and subprocess.run([f"{postgres}/pg_isready", "-q", *at(port)]).returncode == 0,
    )
    run("pgbench", "--initialize", "--quiet", *at(port), "postgres")
    return port


def start_redis(processes: Processes) -> int:
    port = free_port()
    options = ["--port", str(port), "--bind", "127.0.0.1", "--save", "", "--appendonly", "no"]
    processes.server("redis", port, "redis-server", *options)
    return port


def at(port: int) -> list[str]:
    return ["--host=127.0.0.1", f"--port={port}", "--username=postgres"]


def ask(port: int, query: str) -> str:
    return run(
        "psql", *at(port), "--no-psqlrc", "--tuples-only", "--no-align", "--command", query, "postgres"
    ).strip()


def pgbench(port: int, seconds: int, *options: str) -> tuple[float, float]:
    """The number of transactions, and their rate. There are 8 clients, unless the options differ."""
    told = run(
        "pgbench",
        *at(port),
        "--client=8",
        "--jobs=1",
        f"--time={seconds}",
        "--no-vacuum",
        *options,
        "postgres",
    )
    assert "number of failed transactions: 0 " in told, f"transactions failed: {told}"
    count, tps = (
        re.search(r"actually processed: (\d+)", told),
        re.search(r"^tps = ([\d.]+)", told, re.MULTILINE),
    )
    assert count and tps
    return float(count[1]), float(tps[1])
