#!/usr/bin/env python3
"""Prometheus scrapes a running mesh, reports no problems, and returns the correct result for a query.

    prometheus.py QMESH

QMESH is the binary. It needs `prometheus` and `promtool`.
"""

import json
import os
import subprocess
import sys
import tempfile
import time
import urllib.parse
import urllib.request
from collections.abc import Callable
from concurrent import futures
from typing import Any, TypeVar

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), ".."))
from failures import check
from ports import free_port

Found = TypeVar("Found")

CALLS_PER_SECOND = 5
SECONDS = 20
# The window for the rate, at the end of the load.
WINDOW = 16
# The scrape timeout, which is also the scrape interval.
SCRAPE = 1
# The timeout of `wait` in seconds. Builds run alongside this test, and may stall the disk.
PATIENCE = 60


def get(url: str) -> str:
    with urllib.request.urlopen(url, timeout=5) as response:
        return str(response.read(), "utf-8")


def wait(what: str, ready: Callable[[], Found], right: Callable[[Found], bool] = bool) -> Found:
    """Polls until `ready` returns an acceptable value, and returns it."""
    found: Found | OSError | None = None
    end = time.monotonic() + PATIENCE
    while True:
        try:
            found = ready()
            if right(found):
                return found
        except OSError as error:
            found = error
        check(time.monotonic() < end, f"no {what}: {found}")
        time.sleep(0.1)


def query(base: str, text: str, **at: float) -> list[dict[str, Any]]:
    answer = json.loads(get(f"{base}/api/v1/query?{urllib.parse.urlencode({'query': text, **at})}"))
    check(answer["status"] == "success", f"{text}: {answer}")
    result: list[dict[str, Any]] = answer["data"]["result"]
    return result


def number(base: str, text: str, **at: float) -> float | None:
    """Returns the single number that a query yields. After a failed scrape, there is none."""
    return next((float(sample["value"][1]) for sample in query(base, text, **at)), None)


def lint(at: int) -> None:
    text = get(f"http://127.0.0.1:{at}/metrics")
    checked = subprocess.run(["promtool", "check", "metrics"], input=text, capture_output=True, text=True)
    said = checked.stdout + checked.stderr
    check(checked.returncode == 0 and not said.strip(), f"promtool: {said}")


def serve(qmesh: str, data: str, service: str, name: str, at: int, *more: str) -> subprocess.Popen[bytes]:
    command = [qmesh, "serve", service, "--name", name, "--data-dir", data, "--metrics", str(at), *more]
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    wait(f"metrics of {name}", lambda: get(f"http://127.0.0.1:{at}/metrics"))
    return process


def scrape(data: str, targets: list[str], at: int, settings: dict[str, Any] | None = None) -> subprocess.Popen[bytes]:
    """Starts Prometheus. `targets` replace those of the only job in `settings`."""
    settings = settings or {"global": {"scrape_interval": f"{SCRAPE}s"}, "scrape_configs": [{"job_name": "qmesh"}]}
    (job,) = settings["scrape_configs"]
    config = os.path.join(data, "prometheus.yml")
    with open(config, "w") as file:
        json.dump({**settings, "scrape_configs": [{**job, "static_configs": [{"targets": targets}]}]}, file)
    checked = subprocess.run(["promtool", "check", "config", config], capture_output=True, text=True)
    check(checked.returncode == 0, checked.stderr)
    return subprocess.Popen(
        [
            "prometheus",
            f"--config.file={config}",
            f"--storage.tsdb.path={data}/tsdb",
            f"--web.listen-address=127.0.0.1:{at}",
            "--log.level=warn",
        ],
        stdout=subprocess.DEVNULL,
    )


def call(qmesh: str, data: str) -> tuple[float, float]:
    """Makes a call from a new CLI process, and returns the interval within which it finished."""
    began = time.time()
    command = [qmesh, "call", "echo.Echo/Say", '{"text":"hi"}', "--node", "far", "--data-dir", data]
    called = subprocess.run(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True, timeout=60)
    check(called.returncode == 0, f"a call failed: {called.stderr}")
    return began, time.time()


def load(qmesh: str, data: str) -> list[tuple[float, float]]:
    """Calls at a constant rate unless the machine is too busy, and returns the actual times of the calls."""
    began = time.monotonic()
    calls = []
    with futures.ThreadPoolExecutor(CALLS_PER_SECOND * SECONDS) as pool:
        for number in range(CALLS_PER_SECOND * SECONDS):
            time.sleep(max(0, began + number / CALLS_PER_SECOND - time.monotonic()))
            calls.append(pool.submit(call, qmesh, data))
    return [called.result() for called in calls]


def rate_is_right(base: str, count: str, calls: list[tuple[float, float]], end: float) -> str:
    """Compares the rate at the end of the load with the calls that finished between the first and last scrape in its window."""
    rate = number(base, f"sum(rate({count}[{WINDOW}s]))", time=end)
    (series,) = query(base, f"{count}[{WINDOW}s]", time=end)
    first, last = series["values"][0][0], series["values"][-1][0]
    # A scrape reflects some instant between its start and its timeout.
    least = sum(first + SCRAPE < began and ended <= last for began, ended in calls)
    most = sum(first < ended and began <= last + SCRAPE for began, ended in calls)
    # Prometheus extrapolates, fully or partly, to the time before the first scrape and after the last.
    least, most = least / WINDOW, most / (last - first)
    check(least > 0 and least - 0.01 < rate < most + 0.01, f"a rate of {rate}/s, not {least}/s to {most}/s")
    return f"{rate:.2f} calls per second of {least:.2f} to {most:.2f}"


def main() -> None:
    qmesh = os.path.abspath(sys.argv[1])
    with tempfile.TemporaryDirectory() as data:
        ports = [free_port(), free_port(), free_port()]
        processes = []
        try:
            processes.append(serve(qmesh, data, "clock.Clock", "asked", ports[0]))
            processes.append(serve(qmesh, data, "echo.Echo", "far", ports[1]))
            for at in ports[:2]:
                lint(at)
            base = f"http://127.0.0.1:{ports[2]}"
            processes.append(scrape(data, [f"127.0.0.1:{at}" for at in ports[:2]], ports[2]))
            wait("scrape", lambda: len(query(base, "up == 1")) == 2)
            calls = load(qmesh, data)
            end = time.time()
            count = 'rpc_server_call_duration_seconds_count{rpc_method="echo.Echo/say"}'
            # Now there are histograms too.
            for at in ports[:2]:
                lint(at)
            wait("scrape after the load", lambda: query(base, f"timestamp({count}) > {end}"))
            wait(f"total of {len(calls)}", lambda: number(base, f"sum({count})"), lambda total: total == len(calls))
            rate = rate_is_right(base, count, calls, end)
            nodes = 'sum(qmesh_directory_nodes{qmesh_node="asked"})'
            wait("directory of 2", lambda: number(base, nodes), lambda found: found == 2)
            programs = 'count(count by (service_instance_id) (target_info{service_name=~"clock.Clock|echo.Echo",service_version!=""}))'
            check(number(base, programs) == 2, f"programs: {query(base, 'target_info')}")
        finally:
            for process in reversed(processes):
                process.terminate()
                process.wait(30)
    print(f"prometheus: {rate}, and promtool has nothing to say")


if __name__ == "__main__":
    main()
