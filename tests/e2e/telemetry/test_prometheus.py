"""Prometheus scrapes a running mesh, reports no problems, and returns the correct result for a query.

It needs `prometheus` and `promtool`.
"""

import time
from concurrent import futures

from e2e.support.mesh import Mesh
from e2e.support.ports import free_port
from e2e.support.processes import stop
from e2e.telemetry.prometheus import SCRAPE, get, lint, number, query, scrape, wait_for

CALLS_PER_SECOND = 5
SECONDS = 20
# The window for the rate, at the end of the load.
WINDOW = 16


def serve(mesh: Mesh, service: str, name: str, at: int) -> None:
    mesh.spawn("serve", service, "--name", name, "--metrics", str(at))
    wait_for(f"metrics of {name}", lambda: get(f"http://127.0.0.1:{at}/metrics"))


def call(mesh: Mesh) -> tuple[float, float]:
    """Makes a call from a new CLI process, and returns the interval within which it finished."""
    began = time.time()
    mesh.run("call", "echo.Echo/Say", '{"text":"hi"}', "--node", "far")
    return began, time.time()


def load(mesh: Mesh) -> list[tuple[float, float]]:
    """Calls at a constant rate unless the machine is too busy, and returns the actual times of the calls."""
    began = time.monotonic()
    calls = []
    with futures.ThreadPoolExecutor(CALLS_PER_SECOND * SECONDS) as pool:
        for index in range(CALLS_PER_SECOND * SECONDS):
            time.sleep(max(0, began + index / CALLS_PER_SECOND - time.monotonic()))
            calls.append(pool.submit(call, mesh))
    return [called.result() for called in calls]


def rate_is_right(base: str, count: str, calls: list[tuple[float, float]], end: float) -> str:
    """Compares the rate at the end of the load with the calls that finished between the first and last scrape in its window."""
    rate = number(base, f"sum(rate({count}[{WINDOW}s]))", time=end)
    assert rate is not None, "Prometheus has no rate"
    (series,) = query(base, f"{count}[{WINDOW}s]", time=end)
    first, last = series["values"][0][0], series["values"][-1][0]
    # A scrape reflects some instant between its start and its timeout.
    least = sum(first + SCRAPE < began and ended <= last for began, ended in calls)
    most = sum(first < ended and began <= last + SCRAPE for began, ended in calls)
    # Prometheus extrapolates, fully or partly, to the time before the first scrape and after the last.
    least, most = least / WINDOW, most / (last - first)
    assert least > 0 and least - 0.01 < rate < most + 0.01, f"a rate of {rate}/s, not {least}/s to {most}/s"
    return f"{rate:.2f} calls per second of {least:.2f} to {most:.2f}"


def test_prometheus_scrapes_a_mesh_under_load(mesh: Mesh) -> None:
    ports = [free_port(), free_port(), free_port()]
    serve(mesh, "clock.Clock", "asked", ports[0])
    serve(mesh, "echo.Echo", "far", ports[1])
    for at in ports[:2]:
        lint(at)
    base = f"http://127.0.0.1:{ports[2]}"
    scrape(mesh, [f"127.0.0.1:{at}" for at in ports[:2]], ports[2])
    wait_for("scrape", lambda: len(query(base, "up == 1")) == 2)
    calls = load(mesh)
    end = time.time()
    count = 'rpc_server_call_duration_seconds_count{rpc_method="echo.Echo/say"}'
    # Now there are histograms too.
    for at in ports[:2]:
        lint(at)
    wait_for("scrape after the load", lambda: query(base, f"timestamp({count}) > {end}"))
    wait_for(f"total of {len(calls)}", lambda: number(base, f"sum({count})"), lambda total: total == len(calls))
    rate = rate_is_right(base, count, calls, end)
    nodes = 'sum(qmesh_directory_nodes{qmesh_node="asked"})'
    wait_for("directory of 2", lambda: number(base, nodes), lambda found: found == 2)
    programs = 'count(count by (service_instance_id) (target_info{service_name=~"clock.Clock|echo.Echo",service_version!=""}))'
    assert number(base, programs) == 2, f"programs: {query(base, 'target_info')}"
    for process in reversed(mesh.running):
        stop(process)
    print(rate)
