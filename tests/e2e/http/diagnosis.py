#!/usr/bin/env python3
"""Checks that `trace`, `why`, `tap`, `top`, `doctor` and the metrics see single HTTP requests.

    diagnosis.py QMESH
"""

import json
import os
import re
import subprocess
from typing import Any

from web import Web, ask, free_port, wait, web


def check_trace(here: Web, front: int, back: int, parent: str | None) -> None:
    """`parent` is the client's span, if the client has a trace of its own."""
    sent = {"traceparent": f"00-{os.urandom(16).hex()}-{parent}-01"} if parent else {}
    seen = ask(front, "GET", f"/chain?port={back}", sent).json()["headers"]
    context = str(seen.get("traceparent", []) + seen["tracestate"])
    trace = re.findall("[0-9a-f]{32}", context)[0]
    here.expect(seen.get("traceparent", []) == list(sent.values()), f"the mesh has decided the second server's sampling: {context}")
    # Each request has a span for its call, its attempt and its server.
    wait("the spans of both requests", lambda: sum(span["kind"] in ("client", "server") for span in here.query("trace", trace) or []) == 6)
    spans = {span["span"]: span for span in here.query("trace", trace)}
    roots = [(span["name"], span["parent"]) for span in spans.values() if span["parent"] not in spans]
    here.expect(roots == [("front/get", parent)], f"below {parent}, the trace has the roots {roots}")
    here.expect(any(key in context for key, span in spans.items() if span["node"].startswith("back-")), f"{context} has no span of the second server's node")
    why = here.query("why", trace)
    here.expect(len(why) == 2 and all(re.search(rf"{service}-\d+", str(why)) for service in ("front", "back")), f"why: {why}")


def watch(here: Web, port: int, *words: str) -> Any:
    """Makes requests until a command ends, and returns its last line."""
    with subprocess.Popen(here.command(*words), stdout=subprocess.PIPE) as watcher:
        try:
            wait(words[0], lambda: ask(port, "PUT", "/echo/order-4711?token=secret").status == 200 and watcher.poll() is not None)
        finally:
            watcher.kill()
        return json.loads(watcher.communicate()[0].splitlines()[-1])


def check_metrics(here: Web, port: int, side: str) -> None:
    text = ask(port, "GET", "/metrics").body.decode()
    series = [line for line in text.splitlines() if line.startswith(f"qmesh_http_{side}_requests_total")]
    for method, status in (("DELETE", 404), ("POST", 500)):
        labels = ('qmesh_service="front"', f'http_request_method="{method}"', f'http_response_status_code="{status}"')
        here.expect([float(line.split()[-1]) for line in series if all(label in line for label in labels)] == [20], f"{labels} in {series}")
    here.expect("order-4711" not in text and "/echo" not in text, f"the {side}'s metrics have a path")


def main() -> None:
    with web() as here:
        server, metrics = here.express(), {"client": free_port(), "server": free_port()}
        here.member(server, "front", "--metrics", str(metrics["server"]))
        (here.files / "healthy").touch()
        here.member(here.express(), "back", "--health", "/healthy")
        front = here.forward("front", "--name", "app", "--metrics", str(metrics["client"]), "--show-payloads")
        back = here.forward("back", "--name", "to-back")
        for parent in (os.urandom(8).hex(), None):
            check_trace(here, front, back, parent)

        call = watch(here, front, "tap", "front", "--payload", "--count", "1")
        here.expect(call["method"] == "put" and "/echo/order-4711" in str(call) and "secret" not in str(call), f"tap: {call}")
        here.expect(call["detail"] == "PUT /echo/order-4711: 200", f"tap: {call}")
        top = watch(here, front, "top")
        here.expect("'put'" in str(top) and not top["findings"], f"top: {top}")

        ask(server, "POST", "/fault?fault=500")
        for _ in range(20):
            ask(front, "DELETE", "/order-4711")
            ask(front, "POST", "/work")
        for side, port in metrics.items():
            check_metrics(here, port, side)

        def reports(*words: str) -> bool:
            return any(all(word in str(finding) for word in words) for finding in here.query("doctor")["findings"])

        wait("a finding about status 500", lambda: reports("failing_calls", "front"))
        (here.files / "healthy").unlink()
        wait("a finding about the health path", lambda: reports("back", "/healthy answers 404"))


if __name__ == "__main__":
    main()
