"""Runs Prometheus and promtool, and queries what has been scraped."""

import json
import subprocess
import urllib.parse
import urllib.request
from collections.abc import Callable
from typing import Any

from e2e.support.processes import Process, Processes, run
from e2e.support.waiting import Found, wait_for_value

# The scrape timeout, which is also the scrape interval.
SCRAPE = 1
# The timeout of `wait_for` in seconds. Builds run alongside the tests, and may stall the disk.
PATIENCE = 60


def get(url: str) -> str:
    with urllib.request.urlopen(url, timeout=5) as response:
        return str(response.read(), "utf-8")


def wait_for(what: str, read: Callable[[], Found], is_right: Callable[[Found], bool] = bool) -> Found:
    """Polls a server that may not be listening yet."""
    return wait_for_value(what, read, is_right, PATIENCE, interval=0.1, tolerate=(OSError,))


def query(base: str, text: str, **at: float) -> list[dict[str, Any]]:
    answer = json.loads(get(f"{base}/api/v1/query?{urllib.parse.urlencode({'query': text, **at})}"))
    assert answer["status"] == "success", f"{text}: {answer}"
    result: list[dict[str, Any]] = answer["data"]["result"]
    return result


def number(base: str, text: str, **at: float) -> float | None:
    """Returns the single number that a query yields. After a failed scrape, there is none."""
    return next((float(sample["value"][1]) for sample in query(base, text, **at)), None)


def lint(at: int) -> None:
    text = get(f"http://127.0.0.1:{at}/metrics")
    checked = subprocess.run(["promtool", "check", "metrics"], input=text, capture_output=True, text=True)
    said = checked.stdout + checked.stderr
    assert checked.returncode == 0 and not said.strip(), f"promtool: {said}"


def scrape(
    processes: Processes, targets: list[str], at: int, settings: dict[str, Any] | None = None
) -> Process:
    """Starts Prometheus. `targets` replace those of the only job in `settings`."""
    settings = settings or {
        "global": {"scrape_interval": f"{SCRAPE}s"},
        "scrape_configs": [{"job_name": "qmesh"}],
    }
    (job,) = settings["scrape_configs"]
    settings = {**settings, "scrape_configs": [{**job, "static_configs": [{"targets": targets}]}]}
    config = processes.file("prometheus.yml", json.dumps(settings))
    run("promtool", "check", "config", config)
    return processes.start(
        "prometheus",
        "prometheus",
        f"--config.file={config}",
        f"--storage.tsdb.path={processes.folder}/tsdb",
        f"--web.listen-address=127.0.0.1:{at}",
        "--log.level=warn",
    )
