"""Runs every shipped query against a Prometheus that scrapes a mesh with faults, using the shipped settings.

Requires `prometheus` and `promtool`. The queries come from the dashboards, the alert rules and the manual.
monitored.py has the mesh, and expected_series.py what each query must return. Every metric in docs/reference/metrics.md must
appear in a panel.
"""

import glob
import json
import math
import os
import re
import shutil
import time
from collections.abc import Iterator
from fnmatch import fnmatchcase
from typing import Any
from urllib.parse import parse_qs, urlsplit

import pytest
import yaml

from e2e.deploy.expected_series import EXPECTED, WINDOW, Series
from e2e.deploy.monitored import NODES, MonitoredMesh
from e2e.support.paths import ROOT
from e2e.support.ports import free_port
from e2e.telemetry import prometheus

DEPLOY = os.path.join(ROOT, "examples/deploy")
FOLDER = os.path.join(DEPLOY, "grafana/dashboards")
# How long the queries may take to return what is expected, in seconds.
PATIENCE = 120


def read(path: str) -> str:
    with open(path) as file:
        return file.read()


def boards() -> Iterator[tuple[str, dict[str, Any]]]:
    for name in sorted(os.listdir(FOLDER)):
        with open(os.path.join(FOLDER, name)) as file:
            yield name, json.load(file)


@pytest.mark.parametrize("name", sorted(os.listdir(FOLDER)))
def test_layout(name: str) -> None:
    """Checks for mistakes that Grafana accepts silently: duplicate panel ids, overlapping panels, and unknown data sources."""
    board = dict(boards())[name]
    ids = [panel["id"] for panel in board["panels"]]
    assert len(ids) == len(set(ids)), f"{name}: panels with the same id"
    taken: dict[tuple[int, int], str] = {}
    for panel in board["panels"]:
        at = panel["gridPos"]
        assert at["x"] + at["w"] <= 24, f"{name}: {panel['title']} is wider than the page"
        for x in range(at["x"], at["x"] + at["w"]):
            for y in range(at["y"], at["y"] + at["h"]):
                other = taken.setdefault((x, y), panel["title"])
                assert other == panel["title"], f"{name}: {panel['title']} lies on {other}"
        if panel["type"] != "row":
            assert panel["description"], f"{name}: {panel['title']} does not say what it shows"
            refs = [target["refId"] for target in panel["targets"]]
            assert refs and len(refs) == len(set(refs)), f"{name}: {panel['title']} asks nothing, or twice under one name"
            sources = {panel["datasource"]["uid"], *(target["datasource"]["uid"] for target in panel["targets"])}
            assert sources == {"prometheus"}, f"{name}: {panel['title']} asks {sources}"
            look_at_links(name, panel)


def look_at_links(name: str, panel: dict[str, Any]) -> None:
    """Checks that a chart of calls by method or node links to their traces, with labels that its series have."""
    links = panel["fieldConfig"]["defaults"].get("links", [])
    for target in panel["targets"]:
        labels = set(re.findall(r"{{(\w+)}}", target.get("legendFormat", "")))
        if "_call_duration_" in target["expr"] and labels & {"rpc_method", "qmesh_node"}:
            assert links, f"{name}: {panel['title']} does not link to its traces"
        for link in links:
            used = set(re.findall(r"__field\.labels\.(\w+)", link["url"]))
            assert used == labels, f"{name}: {panel['title']} has the labels {labels}, and links by {used}"
            json.loads(parse_qs(urlsplit(link["url"]).query).get("tags", ["{}"])[0])


def queries() -> Iterator[tuple[str, str]]:
    """Yields the place and the text of every shipped query. Those of dashboards are as Grafana would send them."""
    for name, board in boards():
        for variable in board["templating"]["list"]:
            ((metric, label),) = re.findall(r"^label_values\((\w+), (\w+)\)$", variable["query"]["query"])
            yield f"{name}: ${variable['name']}", f"group by ({label}) ({metric})"
        for panel in board["panels"]:
            for target in panel.get("targets", []):
                text = target["expr"].replace("$__rate_interval_ms", f"{WINDOW}000").replace("$__rate_interval", f"{WINDOW}s")
                yield f"{name}: {panel['title']}", text.replace("$node", ".*").replace("$service", "echo.Echo")
    for group in yaml.safe_load(read(f"{DEPLOY}/alerts.yml"))["groups"]:
        yield from ((f"alerts.yml: {rule['alert']}", rule["expr"]) for rule in group["rules"])
    for path in [f"{ROOT}/README.md", f"{DEPLOY}/README.md", *glob.glob(f"{ROOT}/docs/**/*.md", recursive=True)]:
        for block, inline in re.findall(r"```promql\n([^`]*)```|`([^`\n]*\b(?:qmesh|rpc)_\w+(?:[{\[]| [=!]=| [<>])[^`\n]*)`", read(path)):
            yield f"manual: {os.path.basename(path)}", block or inline


def cases() -> list[tuple[str, str, Series]]:
    """Pairs each query with its expectation."""
    expected = {f"{file}: {title}": list(series) for file, titles in EXPECTED.items() for title, series in titles.items()}
    paired = []
    for place, text in queries():
        assert expected.get(place), f"expected_series.py has no expectation for {place}: {text}"
        paired.append((place, text, expected[place].pop(0)))
    assert not any(expected.values()), f"there is no query for {[place for place, left in expected.items() if left]}"
    return paired


def documented() -> list[str]:
    """Returns the documented metrics in Prometheus spelling, without unit or type suffixes."""
    with open(os.path.join(ROOT, "docs/reference/metrics.md")) as file:
        names = re.findall(r"^\| `((?:rpc|qmesh)\.[\w.]+)` \| (?:counter|gauge|histogram)", file.read(), re.MULTILINE)
    assert len(names) > 20, f"docs/reference/metrics.md has {len(names)} metrics"
    return [name.replace(".", "_") for name in names]


def differences(base: str, text: str, expected: Series) -> list[str]:
    """Compares a query's result with its expectation."""
    found, unseen = [], set(expected)
    for sample in prometheus.query(base, text):
        labels = sorted(sample["metric"].items())
        name = " ".join(value for label, value in labels if not re.match("__name__|instance|job|otel_", label))
        pattern, value = next((it for it in expected if fnmatchcase(name, it)), None), float(sample["value"][1])
        unseen -= {pattern}
        # A quantile without calls is not a number, and Grafana does not draw it.
        if pattern is None and math.isnan(value):
            continue
        if pattern is None or not expected[pattern][0] <= value <= expected[pattern][1]:
            found.append(f"{name!r} is {value:g}")
    return found + [f"{pattern!r} is missing" for pattern in unseen]


def test_every_documented_metric_is_in_a_panel() -> None:
    shown = " ".join(text for place, text, _ in cases() if ".json" in place)
    unseen = [metric for metric in documented() if not re.search(rf"\b{metric}(_total|_seconds|_microseconds|_bytes|_ratio|_bucket|_count)*\b", shown)]
    assert not unseen, f"no panel shows {unseen}"


def test_every_query_returns_the_expected_series() -> None:
    pending = cases()
    total = len(pending)
    settings = yaml.safe_load(read(f"{DEPLOY}/prometheus.yml"))
    assert settings["global"]["scrape_interval"] == f"{WINDOW // 4}s", "Grafana's rate interval is four scrapes"
    with MonitoredMesh() as mesh:
        mesh.start_nodes()
        port = free_port()
        base = f"http://127.0.0.1:{port}"
        shutil.copy(f"{DEPLOY}/alerts.yml", mesh.folder)
        # The last target is down.
        prometheus.scrape(mesh, [f"127.0.0.1:{at}" for at in [*mesh.ports.values(), free_port()]], port, settings)
        whole = rf'qmesh_directory_nodes{{.*"ready".*}} {len(NODES) - 1}\n'
        prometheus.wait_for("mesh", lambda: re.search(whole, prometheus.get(f"http://127.0.0.1:{mesh.ports['gateway']}/metrics")))
        mesh.run_line("policy apply policy.toml --node gateway")
        mesh.run_line("drain drained --node gateway")
        mesh.send_messages("first")
        mesh.start_traffic()
        known = f'count(rpc_server_call_duration_seconds_count{{rpc_method="echo.Echo/say"}} offset {WINDOW}s)'
        prometheus.wait_for(f"call of {WINDOW} s ago", lambda: prometheus.number(base, known))
        # `rate` misses the very first failure of its kind, which the panels must show too.
        mesh.post("test.List/append", {"value": 1})
        mesh.send_messages("second")
        end = time.monotonic() + PATIENCE
        while wrong := [(case, found) for case in pending if (found := differences(base, *case[1:]))]:
            assert time.monotonic() < end, "".join(f"\n{place}: {text[:80]}: {', '.join(found)}" for (place, text, _), found in wrong)
            pending = [case for case, _ in wrong]
            time.sleep(1)
        prometheus.wait_for("alert", lambda: prometheus.query(base, 'ALERTS{alertname="QmeshCanaryAborted",alertstate="firing"}'))
        # A misspelled metric also gives the empty result that is expected of some alerts.
        names = {name for _, text in queries() for name in re.findall(r"\b(?:qmesh|rpc)_\w+", text)}
        exported = [json.loads(prometheus.get(f"{base}/api/v1/{path}"))["data"] for path in ("labels", "label/__name__/values")]
        assert not names.difference(*exported), f"no node exports {names.difference(*exported)}"
        prometheus.lint(mesh.ports["gateway"])
    print(f"dashboards: {total} queries return the expected series")
