"""The mesh that test_dashboards.py watches, with its faults and its traffic."""

import json
import os
import threading
import time
import urllib.error
import urllib.request

from e2e.support.mesh import Mesh
from e2e.support.ports import free_port

# Each round makes one call of each kind through the gateway, and one HTTP request. `load` calls the clock at the same rate.
ROUNDS_PER_SECOND = 5
TOKEN = "5f1c0e7a9b3d4e2f8a6c"
FILES = {
    "tokens": f"app {TOKEN}",
    "nobody.toml": 'allow = [{ callers = ["client/nobody"], calls = ["*"] }]',
    "counters.toml": 'allow = [{ callers = ["*"], calls = ["test.Counter/*"] }]',
    "policy.toml": """
        service."echo.Echo".canary = { version = "2", steps = [50], hold = "1h" }
        service."test.Idle".canary = { version = "2", steps = [12.5], hold = "1h" }
        fault = [
            { callers = "client/app", calls = "echo.Echo/who_am_i", percent = 100, outcome = "not_executed", for = "1h" },
            { callers = "client/app", calls = "echo.Echo/say", percent = 100, delay = "50ms", for = "1h" },
            { callers = "client/other", calls = "*", percent = 100, delay = "1s", for = "1s" },
        ]
    """,
}
# The command of each node.
NODES = {
    "stable": "qmesh serve echo.Echo clock.Clock --service-version 1",
    "drained": "qmesh serve echo.Echo --service-version 1",
    # It refuses every call, and is aborted.
    "canary": "qmesh serve echo.Echo --service-version 2 --authorize nobody.toml",
    # A canary without calls, which stays at its first step.
    "idle-1": "qmesh expose {gateway} --as test.Idle --service-version 1 --check-every 1s",
    "idle-2": "qmesh expose {gateway} --as test.Idle --service-version 2 --check-every 1s",
    "load": f"qmesh load clock.Clock --rate {ROUNDS_PER_SECOND}",
    "gateway": "qmesh mailbox serve --gateway {gateway} --tokens tokens --gateway-allow client/app=*",
    "bank": "durable-node --authorize counters.toml",
    "maps": "qmesh map serve",
    "orders": "examples/orders",
    # The probes of another node stand in for an HTTP server.
    "web": "qmesh expose http://127.0.0.1:{probes} --as test.Web",
    "web-port": "qmesh forward test.Web --port {web}",
    # It finds no peer, and therefore no policy.
    "lost": "qmesh expose {gateway} --as test.Lost --require-policy --check-every 1s",
}


class MonitoredMesh(Mesh):
    """The nodes of `NODES`, with their ports for metrics."""

    def __init__(self) -> None:
        super().__init__()
        self.gateway, self.web = free_port(), free_port()
        self.ports = {name: free_port() for name in NODES}

    def start_nodes(self) -> None:
        for name, text in FILES.items():
            self.file(name, text)
        # The node's own port for Prometheus is no OTLP receiver.
        failing_export = {"OTEL_EXPORTER_OTLP_METRICS_ENDPOINT": f"http://127.0.0.1:{self.ports['lost']}", "OTEL_METRIC_EXPORT_INTERVAL": "2000"}
        for name, command in NODES.items():
            program, *arguments = command.format(gateway=self.gateway, probes=self.ports["stable"], web=self.web).split()
            arguments += ["--name", name, "--metrics", str(self.ports[name])]
            if name == "lost":
                self.start(name, *self.command(*arguments, data_dir="lost"), variables=failing_export)
            else:
                self.start(name, *self.command(*arguments, program=program))

    def run_line(self, line: str) -> None:
        self.run(*line.split())

    def post(self, method: str, arguments: object, token: str = TOKEN) -> int:
        """Calls through the gateway, and returns the HTTP status."""
        headers = {"content-type": "application/json", "authorization": f"Bearer {token}"}
        headers |= {"qmesh-key": "one"} if method.startswith("test.") else {}
        request = urllib.request.Request(f"http://127.0.0.1:{self.gateway}/{method}", json.dumps(arguments).encode(), headers)
        try:
            with urllib.request.urlopen(request, timeout=30) as response:
                response.read()
                return int(response.status)
        except urllib.error.HTTPError as error:
            error.read()
            return error.code

    def send_messages(self, name: str) -> None:
        self.run_line(f"map set flags {name} true --node maps")
        self.run_line(f"mailbox send inbox {name} --node gateway")
        self.run_line(f"topic pub news {name} --node gateway")
        # The card is declined. The first order's refund fails too, which blocks its run.
        order = '{"input":{"articles":[],"cents":2000000,"city":"Oslo"}}'
        run = "disputed" if name == "first" else name
        self.run_line(f"call orders.Order/start {order} --by-key {run} --node orders")
        self.run_line(f"workflow signal orders.Order {run} approved true --node orders")

    def start_traffic(self) -> None:
        # The gateway keeps the last valid tokens.
        os.remove(os.path.join(self.folder, "tokens"))
        stop = threading.Event()

        def rounds() -> None:
            while not stop.wait(-time.monotonic() % (1 / ROUNDS_PER_SECOND)):
                self.post("echo.Echo/say", {"text": "hi"})
                self.post("echo.Echo/say", {"text": "hi"}, token="wrong")
                self.post("echo.Echo/fail", {"reason": "asked"})
                for method in ("echo.Echo/who_am_i", "test.Counter/add", "test.List/read"):
                    self.post(method, {})
                with urllib.request.urlopen(f"http://127.0.0.1:{self.web}/livez", timeout=30) as response:
                    response.read()

        thread = threading.Thread(target=rounds)
        thread.start()
        self.stack.callback(thread.join)
        self.stack.callback(stop.set)
